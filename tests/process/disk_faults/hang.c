// Preloaded into a node, to let one kind of call to its disk hang.
// A call hangs while the folder HANGING_CALLS has a file with its name, and leaves the file `hit` there.
// While that folder has the file `full`, writes find no space. Deleting the node's reserve ends that.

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
#include <unistd.h>

#define RETRY_US 50000

static void hang(const char *call) {
    const char *folder = getenv("HANGING_CALLS");
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", folder, call);
    if (access(path, F_OK) != 0) {
        return;
    }

    char hit[PATH_MAX];
    snprintf(hit, sizeof hit, "%s/hit", folder);
    close((int)syscall(SYS_openat, AT_FDCWD, hit, O_WRONLY | O_CREAT | O_CLOEXEC, 0600));

    while (access(path, F_OK) == 0) {
        usleep(RETRY_US);
    }
}

// Sockets, the node's output and the files in /proc are not on its disk.
static int is_on_disk(int file) {
    struct stat found;
    struct stat disk;
    return file > STDERR_FILENO && fstat(file, &found) == 0 && stat(".", &disk) == 0 && found.st_dev == disk.st_dev;
}

static void hang_on_file(const char *call, int file) {
    if (is_on_disk(file)) {
        hang(call);
    }
}

static void find_full_mark(char path[PATH_MAX]) {
    snprintf(path, PATH_MAX, "%s/full", getenv("HANGING_CALLS"));
}

static int lacks_space(int file) {
    char mark[PATH_MAX];
    find_full_mark(mark);
    if (access(mark, F_OK) != 0 || !is_on_disk(file)) {
        return 0;
    }

    errno = ENOSPC;
    return 1;
}

// A node reaches its data directory through a file descriptor.
static void hang_on_path(const char *call, const char *path) {
    if (strstr(path, "/proc/self/fd/") || strstr(path, "/data-")) {
        hang(call);
    }
}

ssize_t read(int file, void *bytes, size_t count) {
    hang_on_file("read", file);
    return syscall(SYS_read, file, bytes, count);
}

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset) {
    hang_on_file("pread", file);
    return syscall(SYS_pread64, file, bytes, count, offset);
}

ssize_t write(int file, const void *bytes, size_t count) {
    hang_on_file("write", file);
    return lacks_space(file) ? -1 : syscall(SYS_write, file, bytes, count);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    hang_on_file("pwrite", file);
    return lacks_space(file) ? -1 : syscall(SYS_pwrite64, file, bytes, count, offset);
}

int fsync(int file) {
    hang_on_file("fsync", file);
    return (int)syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    hang_on_file("fdatasync", file);
    return (int)syscall(SYS_fdatasync, file);
}

int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    int mode = flags & O_CREAT ? va_arg(arguments, int) : 0;
    va_end(arguments);

    hang_on_path("open", path);
    return (int)syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

int rename(const char *from, const char *to) {
    hang_on_path("rename", from);
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

int unlink(const char *path) {
    hang_on_path("unlink", path);
    int result = unlinkat(AT_FDCWD, path, 0);

    if (result == 0 && strstr(path, "/reserve")) {
        char mark[PATH_MAX];
        find_full_mark(mark);
        unlinkat(AT_FDCWD, mark, 0);
    }
    return result;
}
