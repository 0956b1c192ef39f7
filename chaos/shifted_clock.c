/* Preloaded into a process, this moves its wall clock by SHIFT_S seconds, which the compiler is given.
 * Given SHIFT_LINK instead, it reads the seconds anew each time, from the text of that symbolic link.
 *
 * libfaketime does the same, but also rewrites sleeps and timers, and breaks those of Python and of the monitor.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#ifdef SHIFT_LINK
#define SHIFT_S shift_in_link()

static long shift_in_link(void) {
    char text[24] = "";
    int callers_errno = errno;
    long seconds = readlink(SHIFT_LINK, text, sizeof text - 1) > 0 ? atol(text) : 0;
    errno = callers_errno;
    return seconds;
}
#endif

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += SHIFT_S;
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    int result = syscall(SYS_gettimeofday, now, zone);
    if (result == 0) now->tv_sec += SHIFT_S;
    return result;
}

time_t time(time_t *copy) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (copy) *copy = now.tv_sec;
    return now.tv_sec;
}
