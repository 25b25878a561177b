// The kernel has no memory for a new process while the file NO_MEMORY exists. The test loads this library into the agent
// (LD_PRELOAD).

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <spawn.h>
#include <stdlib.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static int is_short(void) {
  const char *file = getenv("NO_MEMORY");
  return file && !access(file, F_OK);
}

int posix_spawnp(pid_t *pid, const char *path, const posix_spawn_file_actions_t *actions, const posix_spawnattr_t *attributes,
                 char *const argv[], char *const envp[]) {
  return is_short() ? ENOMEM : REAL(posix_spawnp)(pid, path, actions, attributes, argv, envp);
}

pid_t fork(void) {
  if (!is_short()) return REAL(fork)();
  errno = ENOMEM;
  return -1;
}
