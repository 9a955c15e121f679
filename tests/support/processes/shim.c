/* A library that tests preload into a node to make its disk fail or its clock wrong.
 *
 * The control file KVORUM_TEST_SHIM holds three 64-bit numbers. It is mapped into memory, so that
 * a test can change it while the node runs. The first number is a mask. The flag 1 makes every sync
 * fail. The flags 2 and 4 make writes and reads fail for files below the directory KVORUM_TEST_DISK.
 * The flag 8 stops the process at each sync of such a file, after printing "sync" and the descriptor.
 * The other numbers are a process id, and the seconds that are added to that process's wall clock.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *control;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("KVORUM_TEST_SHIM");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file >= 0) {
        void *mapped = mmap(NULL, 3 * sizeof *control, PROT_READ, MAP_SHARED, file, 0);
        if (mapped != MAP_FAILED) control = mapped;
        close(file);
    }
}

static int failing(void) {
    if (!control || !(*control & 1)) return 0;
    errno = EIO;
    return 1;
}

static int applies(int what, int file) {
    if (!control || !(*control & what)) return 0;
    const char *folder = getenv("KVORUM_TEST_DISK");
    char link[32], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path);
    size_t least = folder ? strlen(folder) : sizeof path;
    return length > (ssize_t)least && !memcmp(path, folder, least);
}

static int fails(int what, int file) {
    if (!applies(what, file)) return 0;
    errno = EIO;
    return 1;
}

static void stop_at_sync(int file) {
    static pthread_mutex_t turn = PTHREAD_MUTEX_INITIALIZER;
    if (!applies(8, file)) return;
    pthread_mutex_lock(&turn);
    dprintf(STDOUT_FILENO, "sync %d\n", file);
    raise(SIGSTOP);
    pthread_mutex_unlock(&turn);
}

/* A write to a file that was opened with O_DSYNC includes a sync. */
static ssize_t finish(int what, int file, ssize_t result) {
    if (what == 2 && result > 0 && applies(8, file) && fcntl(file, F_GETFL) & O_DSYNC)
        stop_at_sync(file);
    return result;
}

#define FAILING(what, name, declared, given)                             \
    ssize_t name declared {                                             \
        static ssize_t (*real) declared;                                \
        if (!real) real = (ssize_t (*) declared)dlsym(RTLD_NEXT, #name); \
        return fails(what, file) ? -1 : finish(what, file, real given); \
    }

FAILING(2, write, (int file, const void *data, size_t size), (file, data, size))
FAILING(2, writev, (int file, const struct iovec *parts, int count), (file, parts, count))
FAILING(2, pwrite, (int file, const void *data, size_t size, off_t at), (file, data, size, at))
FAILING(2, pwrite64, (int file, const void *data, size_t size, off64_t at), (file, data, size, at))
FAILING(2, pwritev, (int file, const struct iovec *parts, int count, off_t at),
        (file, parts, count, at))
FAILING(4, read, (int file, void *data, size_t size), (file, data, size))
FAILING(4, pread, (int file, void *data, size_t size, off_t at), (file, data, size, at))
FAILING(4, pread64, (int file, void *data, size_t size, off64_t at), (file, data, size, at))

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, now);
    if (!result && clock == CLOCK_REALTIME && control && control[2] && control[1] == getpid())
        now->tv_sec += control[2];
    return result;
}

int fdatasync(int file) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    stop_at_sync(file);
    return failing() ? -1 : real(file);
}

int fsync(int file) {
    static int (*real)(int);
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "fsync");
    stop_at_sync(file);
    return failing() ? -1 : real(file);
}
