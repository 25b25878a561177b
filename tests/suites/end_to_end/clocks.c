// Lets a test move all clocks of a process forward. The test loads this library into the agent and the simulated node
// (LD_PRELOAD). The file that CLOCK_AHEAD names has two 64-bit numbers: the seconds by which all clocks are ahead,
// and the seconds by which the date was set forward in addition.
// libfaketime does not do: Rust waits with futex(2) until a time of the monotonic clock, which must be moved back.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *ahead;
static int (*real_clock)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);

__attribute__((constructor)) static void begin(void) {
  real_clock = dlsym(RTLD_NEXT, "clock_gettime");
  real_syscall = dlsym(RTLD_NEXT, "syscall");
  int file = open(getenv("CLOCK_AHEAD"), O_RDONLY);
  ahead = mmap(NULL, 2 * sizeof *ahead, PROT_READ, MAP_SHARED, file, 0);
  if (ahead == MAP_FAILED) abort();
  close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  int result = real_clock(clock, time);
  if (clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC) time->tv_sec += *ahead;
  if (clock == CLOCK_REALTIME) time->tv_sec += ahead[1];
  return result;
}

long syscall(long number, ...) {
  long argument[6];
  va_list rest;
  va_start(rest, number);
  for (int i = 0; i < 6; i++) argument[i] = va_arg(rest, long);
  va_end(rest);

  struct timespec until;
  if (number == SYS_futex && ((int)argument[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && argument[3]) {
    until = *(struct timespec *)argument[3];
    until.tv_sec = until.tv_sec > *ahead ? until.tv_sec - *ahead : 0;
    argument[3] = (long)&until;
  }
  return real_syscall(number, argument[0], argument[1], argument[2], argument[3], argument[4], argument[5]);
}
