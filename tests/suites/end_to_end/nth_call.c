// Strikes one call with which the agent leaves its process: a command, a file of /etc/pve, a write to a disk. The test
// loads this library into the agent (LD_PRELOAD). STRIKE is the number of the call and what happens to it: `7 fail`
// returns an error, `7 kill` lets the call take effect and ends the agent. STRIKE_ROOT is the root of the node, under
// which calls count. The struck call is written to var/lib/pve-sim/struck there. With STRIKE_STEPS, only the steps of a
// plug count: the replacement of a VM's file, and a command for a device in its monitor.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <spawn.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

enum way { PASSES, FAILS, IS_LAST };

static char root[4096];
static long strikes;
static int only_steps;
static enum way way;
static atomic_long calls;

__attribute__((constructor)) static void begin(int argc, char **argv) {
  const char *strike = getenv("STRIKE"), *under = getenv("STRIKE_ROOT");
  // setpriv starts the agent.
  if (argc < 1 || !strstr(argv[0], "vm-autoscale") || !strike || !under) return;
  snprintf(root, sizeof root, "%s/", under);
  strikes = atol(strike);
  only_steps = getenv("STRIKE_STEPS") != NULL;
  way = strstr(strike, "kill") ? IS_LAST : FAILS;
}

static enum way next(const char *call, const char *path) {
  int is_step = !strcmp(call, "send") || (!strcmp(call, "rename") && strstr(path, "/qemu-server/"));
  if (only_steps && !is_step) return PASSES;
  if (!strikes || strncmp(path, root, strlen(root)) || atomic_fetch_add(&calls, 1) + 1 != strikes) return PASSES;
  char struck_file[8192];
  snprintf(struck_file, sizeof struck_file, "%svar/lib/pve-sim/struck", root);
  int file = REAL(open)(struck_file, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
  dprintf(file, "%s %s\n", call, path + strlen(root));
  close(file);
  return way;
}

// Makes the call unless it fails, and ends the agent if it was the last.
#define MAKE(type, path, error, refused, real)  \
  enum way comes = next(__func__, path);        \
  if (comes == FAILS) { errno = error; return refused; } \
  type result = real;                           \
  if (comes == IS_LAST) kill(getpid(), SIGKILL); \
  return result

static int opened(const char *call, const char *path, int flags, mode_t mode) {
  char shared[sizeof root + 8];
  snprintf(shared, sizeof shared, "%setc/pve/", root);
  int counts = (flags & O_ACCMODE) != O_RDONLY || !strncmp(path, shared, strlen(shared));
  enum way comes = counts ? next(call, path) : PASSES;
  if (comes == FAILS) { errno = EIO; return -1; }
  int result = REAL(open64)(path, flags, mode);
  if (comes == IS_LAST) kill(getpid(), SIGKILL);
  return result;
}

#define MODE(flags) ({ va_list rest; va_start(rest, flags); mode_t mode = va_arg(rest, mode_t); va_end(rest); mode; })

int open(const char *path, int flags, ...) { return opened(__func__, path, flags, MODE(flags)); }
int open64(const char *path, int flags, ...) { return opened(__func__, path, flags, MODE(flags)); }
int rename(const char *from, const char *to) { MAKE(int, to, EIO, -1, REAL(rename)(from, to)); }
int unlink(const char *path) { MAKE(int, path, EIO, -1, REAL(unlink)(path)); }
int mkdir(const char *path, mode_t mode) { MAKE(int, path, EIO, -1, REAL(mkdir)(path, mode)); }
int posix_spawnp(pid_t *pid, const char *path, const posix_spawn_file_actions_t *actions, const posix_spawnattr_t *attributes,
                 char *const argv[], char *const envp[]) {
  MAKE(int, path, 0, EIO, REAL(posix_spawnp)(pid, path, actions, attributes, argv, envp));
}

int fdatasync(int file) {
  char link[64], path[4096] = "";
  snprintf(link, sizeof link, "/proc/self/fd/%d", file);
  readlink(link, path, sizeof path - 1);
  MAKE(int, path, EIO, -1, REAL(fdatasync)(file));
}

ssize_t send(int socket, const void *bytes, size_t count, int flags) {
  const char *path = only_steps && memmem(bytes, count, "\"device_", 8) ? root : "";
  MAKE(ssize_t, path, EIO, -1, REAL(send)(socket, bytes, count, flags));
}
