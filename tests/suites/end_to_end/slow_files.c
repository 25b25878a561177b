// Makes each reading of a guest end after its tick, as on an overloaded node. The test loads this library into the agent
// (LD_PRELOAD). Opening a file whose path ends with SLOW_FILE takes 400 ms.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int open64(const char *path, int flags, ...) {
  int (*real_open)(const char *, int, ...) = dlsym(RTLD_NEXT, "open64");
  va_list rest;
  va_start(rest, flags);
  mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  const char *slow = getenv("SLOW_FILE");
  size_t length = strlen(path);
  if (length >= strlen(slow) && !strcmp(path + length - strlen(slow), slow)) usleep(400000);
  return real_open(path, flags, mode);
}
