/* A FUSE file system with one file, "disk", which serves an image like a cloud volume.
 *
 *   volume IMAGE MOUNTPOINT
 */
#define FUSE_USE_VERSION 312
#include <errno.h>
#include <fcntl.h>
#include <fuse.h>
#include <pthread.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000L
#define LATENCY_NS 800000L /* FUSE and the loop device add the rest of a millisecond. */
#define REQUEST_NS (SECOND_NS / 3000)
#define BYTE_NS 8 /* 125 MB/s */
#define BURST_NS (SECOND_NS / 10) /* Unused capacity is kept for this long. */

static int image;
static long next_start_ns;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static long larger(long a, long b) { return a > b ? a : b; }

static void wait_for_disk(size_t size) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    long now = time.tv_sec * SECOND_NS + time.tv_nsec;
    pthread_mutex_lock(&lock);
    long end = larger(next_start_ns, now) + LATENCY_NS;
    next_start_ns = larger(next_start_ns, now - BURST_NS) + larger(size * BYTE_NS, REQUEST_NS);
    pthread_mutex_unlock(&lock);
    time = (struct timespec){end / SECOND_NS, end % SECOND_NS};
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL);
}

static int on_getattr(const char *path, struct stat *status, struct fuse_file_info *file) {
    if (!strcmp(path, "/disk")) return fstat(image, status) ? -errno : 0;
    if (strcmp(path, "/")) return -ENOENT;
    *status = (struct stat){.st_mode = S_IFDIR | 0700, .st_nlink = 2};
    return 0;
}

static int on_read(const char *path, char *data, size_t size, off_t at,
                   struct fuse_file_info *file) {
    wait_for_disk(size);
    ssize_t count = pread(image, data, size, at);
    return count < 0 ? -errno : count;
}

static int on_write(const char *path, const char *data, size_t size, off_t at,
                    struct fuse_file_info *file) {
    wait_for_disk(size);
    ssize_t count = pwrite(image, data, size, at);
    return count < 0 ? -errno : count;
}

static void *on_init(struct fuse_conn_info *connection, struct fuse_config *config) {
    connection->max_background = connection->congestion_threshold = 64;
    return NULL;
}

int main(int argc, char **argv) {
    if (argc != 3 || (image = open(argv[1], O_RDWR)) < 0) return 2;
    struct fuse_operations operations = {
        .getattr = on_getattr, .read = on_read, .write = on_write, .init = on_init};
    char *arguments[] = {argv[0], "-f", "-o", "max_threads=64,max_idle_threads=64", argv[2]};
    return fuse_main(5, arguments, &operations, NULL);
}
