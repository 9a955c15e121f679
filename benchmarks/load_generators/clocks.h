// Wall-clock and CPU timers for the load generators.
#ifndef KVORUM_CLOCKS_H
#define KVORUM_CLOCKS_H

#include <stdint.h>
#include <sys/types.h>
#include <time.h>

static inline uint64_t clock_ns(clockid_t which) {
    struct timespec now;
    if (clock_gettime(which, &now)) return 0;
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

// Return the total CPU time of the given processes, including all threads, in nanoseconds.
static inline uint64_t cpu_ns(const pid_t *pids, unsigned count) {
    uint64_t total = 0;
    for (unsigned i = 0; i < count; i++) {
        clockid_t clock;
        if (!clock_getcpuclockid(pids[i], &clock)) total += clock_ns(clock);
    }
    return total;
}

#endif
