// Writes of the agent hang: those to its disk while the file DISK_HANGS exists, and those to its log while the file
// LOG_HANGS exists. The first write of LIMIT_FILE, such as a memory limit, hangs while the file LIMIT_HANGS exists.
// A write that hangs appends a byte to that file. The test loads this library into the agent (LD_PRELOAD).

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static int is_on_disk(int file) {
  char link[64], path[4096] = "";
  snprintf(link, sizeof link, "/proc/self/fd/%d", file);
  return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/var/lib/vm-autoscale");
}

static void wait_for(const char *flag) {
  int count = open(flag, O_WRONLY | O_APPEND | O_CLOEXEC);
  REAL(write)(count, "x", 1);
  close(count);
  while (!access(flag, F_OK)) usleep(50000);
}

static void hang(int file) {
  const char *flag = getenv(file == STDERR_FILENO ? "LOG_HANGS" : "DISK_HANGS");
  if (!flag || access(flag, F_OK) || !strstr(program_invocation_short_name, "vm-autoscale")) return;
  if (file != STDERR_FILENO && !is_on_disk(file)) return;
  wait_for(flag);
}

int open64(const char *path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  int mode = va_arg(rest, int);
  va_end(rest);
  const char *flag = getenv("LIMIT_HANGS");
  struct stat status;
  if (flag && (flags & O_ACCMODE) && strstr(path, getenv("LIMIT_FILE")) && !stat(flag, &status) && !status.st_size) wait_for(flag);
  return REAL(open64)(path, flags, mode);
}

ssize_t write(int file, const void *bytes, size_t size) { hang(file); return REAL(write)(file, bytes, size); }
ssize_t pwrite64(int file, const void *bytes, size_t size, off64_t at) { hang(file); return REAL(pwrite64)(file, bytes, size, at); }
int fsync(int file) { hang(file); return REAL(fsync)(file); }
int fdatasync(int file) { hang(file); return REAL(fdatasync)(file); }
