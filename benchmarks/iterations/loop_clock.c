/* Times each iteration of one thread's event loop. Load it with LD_PRELOAD, and call start().
 *
 * An iteration lasts from the return of epoll_wait to its next call. A request that arrives in
 * between cannot be read. The iteration's time is divided into:
 *
 * - CPU time of the thread.
 * - Waits for a core, from the scheduler's statistics. If the thread was never switched out, the
 *   time that is unaccounted for belongs here too, because the hypervisor has taken it.
 * - Waits for the interpreter lock, which is the only condition variable that Python waits for.
 * - The remainder, in which the thread slept in a system call or a page fault, that is, on the disk.
 *
 * Each iteration appends one line to a file: its start on CLOCK_MONOTONIC, the four times, and the
 * name and CPU time of each note(). Times are in microseconds, and tabs separate the fields.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

struct clocks {
    long wall, cpu, core, switches;
};

static __thread int is_timed;
static int output, statistics;
static struct clocks began;
static long lock_us;
static char notes[1 << 16];
static size_t notes_size;

static long now(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

static struct clocks read_clocks(void) {
    struct clocks clocks;
    char text[96] = "";
    long core_ns;
    if (pread(statistics, text, sizeof text - 1, 0) < 0 ||
        sscanf(text, "%*d %ld %ld", &core_ns, &clocks.switches) != 2)
        abort();
    clocks.core = core_ns / 1000;
    clocks.wall = now(CLOCK_MONOTONIC);
    clocks.cpu = now(CLOCK_THREAD_CPUTIME_ID);
    return clocks;
}

static long asleep_between(struct clocks from, struct clocks to) {
    long us = (to.wall - from.wall) - (to.cpu - from.cpu) - (to.core - from.core);
    return us > 0 ? us : 0;
}

/* Time the calling thread. Return -1 if a file cannot be opened. */
int start(const char *path) {
    output = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    statistics = open("/proc/thread-self/schedstat", O_RDONLY | O_CLOEXEC);
    is_timed = output >= 0 && statistics >= 0;
    return is_timed ? 0 : -1;
}

/* Attribute a part of the current iteration's CPU time to a kind of work. */
void note(const char *kind, long cpu_us) {
    if (is_timed && notes_size < sizeof notes - 256)
        notes_size += sprintf(notes + notes_size, "\t%.200s\t%ld", kind, cpu_us);
}

static void end_iteration(void) {
    if (!is_timed || !began.wall)
        return;
    struct clocks ended = read_clocks();
    long core = ended.core - began.core, asleep = asleep_between(began, ended);
    if (ended.switches == began.switches) {
        core += asleep;
        asleep = 0;
    }
    long lock = lock_us < asleep ? lock_us : asleep;
    dprintf(output, "%ld\t%ld\t%ld\t%ld\t%ld%.*s\n", began.wall, ended.cpu - began.cpu, lock,
            asleep - lock, core, (int)notes_size, notes);
}

static void begin_iteration(void) {
    if (is_timed) {
        lock_us = notes_size = 0;
        began = read_clocks();
    }
}

#define ORIGINAL(name)                                                                             \
    static __typeof__(name) *original;                                                             \
    if (!original)                                                                                 \
    original = dlsym(RTLD_NEXT, #name)

int epoll_pwait(int fd, struct epoll_event *events, int count, int timeout, const sigset_t *mask) {
    ORIGINAL(epoll_pwait);
    end_iteration();
    int result = original(fd, events, count, timeout, mask);
    int error = errno;
    begin_iteration();
    errno = error;
    return result;
}

int epoll_wait(int fd, struct epoll_event *events, int count, int timeout) {
    return epoll_pwait(fd, events, count, timeout, NULL);
}

#define TIMED_AS_LOCK_WAIT(call)                                                                   \
    if (!is_timed)                                                                                 \
        return call;                                                                               \
    struct clocks before = read_clocks();                                                          \
    int result = call;                                                                             \
    lock_us += asleep_between(before, read_clocks());                                              \
    return result

int pthread_cond_wait(pthread_cond_t *condition, pthread_mutex_t *mutex) {
    ORIGINAL(pthread_cond_wait);
    TIMED_AS_LOCK_WAIT(original(condition, mutex));
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex,
                           const struct timespec *deadline) {
    ORIGINAL(pthread_cond_timedwait);
    TIMED_AS_LOCK_WAIT(original(condition, mutex, deadline));
}
