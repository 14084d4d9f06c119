/* Gives a node a bad disk or a wrong clock, by LD_PRELOAD. A fault lasts while the folder $FAULTS has a file of its name.
 * Only files whose paths contain "/data/" are affected.
 *
 *   full            creating and writing files fails with ENOSPC, as on a full XFS
 *   held            a write doesn't return, so the node can't notice yet that the disk is full
 *   forbidden       creating files fails with EACCES, even for root
 *   share           new files get mode 666
 *   no-folder-sync  syncing a folder fails with EINVAL
 *   slow            a sync takes 1.5 s
 *   too-slow        a sync takes 4 s
 *   hung            a sync doesn't return
 *   throttled       a write takes a second for each MB
 *   yesterday       the time of day is a day behind
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int has(const char *fault) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("FAULTS"), fault);
    return access(path, F_OK) == 0;
}

static int is_data(int fd) {
    char link[64], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/data/");
}

static int fail(int error) {
    errno = error;
    return -1;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    int creates = flags & O_CREAT && strstr(path, "/data/");
    if (creates && has("full")) return fail(ENOSPC);
    if (creates && has("forbidden")) return fail(EACCES);
    int fd = syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    if (creates && fd >= 0 && has("share")) fchmod(fd, 0666);
    return fd;
}

ssize_t write(int fd, const void *bytes, size_t count) {
    if (has("throttled") && is_data(fd)) usleep(count);
    int is_full = has("full");
    while (has("held") && is_data(fd)) {
        usleep(10000);
        is_full = has("full");
    }
    return is_full && is_data(fd) ? fail(ENOSPC) : syscall(SYS_write, fd, bytes, count);
}

static int play_sync(int fd, long call) {
    struct stat status;
    if (has("no-folder-sync") && fstat(fd, &status) == 0 && S_ISDIR(status.st_mode)) return fail(EINVAL);
    if (has("slow") && is_data(fd)) usleep(1500000);
    if (has("too-slow") && is_data(fd)) sleep(4);
    while (has("hung") && is_data(fd)) usleep(10000);
    return syscall(call, fd);
}

int fsync(int fd) { return play_sync(fd, SYS_fsync); }

int fdatasync(int fd) { return play_sync(fd, SYS_fdatasync); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME && has("yesterday")) time->tv_sec -= 24 * 60 * 60;
    return result;
}
