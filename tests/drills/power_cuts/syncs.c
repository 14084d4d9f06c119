/* Plays the disk of a node, by LD_PRELOAD. disks.py reads what it records.
 *
 * A folder FOLDER is watched if the file FOLDER.syncs exists. That gets a line before each sync returns:
 *
 *   file SECONDS INODE BYTES              the size from before the call
 *   folder SECONDS INODE NAME INODE ...   the names from before the call
 *
 * A deleted file lives on as FOLDER.deleted/INODE. So a power cut can bring it back, and no other file gets its inode.
 *
 * A watched sync only pauses. The real one would add nothing, as the power stays on, and takes seconds on a busy machine.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* Long enough that some kills come during a sync. */
#define SYNC_MICROS_MAX 40000
/* A path, and what is appended to it. */
#define NAME_BYTES (PATH_MAX + 64)

static void cut_to_folder(char *path) {
    char *slash = strrchr(path, '/');
    if (slash) *slash = 0;
}

/* Returns -1 unless the folder is watched. */
static int open_record(const char *folder) {
    char path[NAME_BYTES];
    snprintf(path, sizeof path, "%s.syncs", folder);
    return open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
}

static void list_names(const char *folder, FILE *to) {
    DIR *entries = opendir(folder);
    if (!entries) abort();
    for (struct dirent *entry; (entry = readdir(entries));)
        if (entry->d_name[0] != '.') fprintf(to, " %ju %s", (uintmax_t)entry->d_ino, entry->d_name);
    closedir(entries);
}

static int play_sync(int fd, long call) {
    char link[64], folder[PATH_MAX] = {0}, *what;
    size_t length;
    struct stat status;
    struct timespec now;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (fstat(fd, &status) || readlink(link, folder, sizeof folder - 1) < 0) return syscall(call, fd);
    int is_folder = S_ISDIR(status.st_mode);
    if (!is_folder) cut_to_folder(folder);
    int record = open_record(folder);
    if (record < 0) return syscall(call, fd);

    FILE *text = open_memstream(&what, &length);
    if (!text) abort();
    if (is_folder) list_names(folder, text);
    else fprintf(text, " %ju %jd", (uintmax_t)status.st_ino, (intmax_t)status.st_size);
    fclose(text);

    clock_gettime(CLOCK_REALTIME, &now);
    usleep(now.tv_nsec / 1000 % SYNC_MICROS_MAX);
    clock_gettime(CLOCK_REALTIME, &now);
    const char *kind = is_folder ? "folder" : "file";
    if (dprintf(record, "%s %jd.%09ld%s\n", kind, (intmax_t)now.tv_sec, now.tv_nsec, what) < 0) abort();
    free(what);
    close(record);
    return 0;
}

int fsync(int fd) { return play_sync(fd, SYS_fsync); }

int fdatasync(int fd) { return play_sync(fd, SYS_fdatasync); }

int unlink(const char *path) {
    char folder[PATH_MAX], kept[NAME_BYTES];
    struct stat status;
    snprintf(folder, sizeof folder, "%s", path);
    cut_to_folder(folder);
    int record = open_record(folder);
    if (record >= 0) close(record);
    if (record < 0 || lstat(path, &status)) return unlinkat(AT_FDCWD, path, 0);
    snprintf(kept, sizeof kept, "%s.deleted/%ju", folder, (uintmax_t)status.st_ino);
    return rename(path, kept);
}
