// Preloaded into a node, to give it another disk.
// With SLOW_READ_MS, each read of a table's block takes that long.
// With WRITE_MB_PER_S, all writes to files share that rate, in pieces that take turns.
// With UNSYNCED, that folder has a note for each file with writes that are not synced. It is named after the inode, and lists their offsets.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// A start reads the journal in larger pieces.
#define BLOCK_BYTES_MAX (128 * 1024)
#define PIECE_BYTES (64 * 1024)
// A thread that wakes late may make up for so many microseconds.
#define SLACK_US 5000

static void throttle(int file, ssize_t written) {
    static _Atomic int64_t busy_until;
    const char *rate = getenv("WRITE_MB_PER_S");
    struct stat found;
    if (!rate || written <= 0 || fstat(file, &found) != 0 || !S_ISREG(found.st_mode)) {
        return;
    }

    for (; written > 0; written -= PIECE_BYTES) {
        struct timespec clock;
        clock_gettime(CLOCK_MONOTONIC, &clock);
        int64_t now = clock.tv_sec * 1000000 + clock.tv_nsec / 1000;
        int64_t cost = (written < PIECE_BYTES ? written : PIECE_BYTES) / atoi(rate);

        int64_t before = busy_until;
        int64_t end;
        do {
            end = (before > now - SLACK_US ? before : now - SLACK_US) + cost;
        } while (!atomic_compare_exchange_weak(&busy_until, &before, end));

        if (end > now) {
            usleep(end - now);
        }
    }
}

static bool path_of_note(int file, const char *ending, char *path) {
    const char *folder = getenv("UNSYNCED");
    struct stat found;
    if (!folder || fstat(file, &found) != 0 || !S_ISREG(found.st_mode)) {
        return false;
    }

    snprintf(path, PATH_MAX, "%s/%ju.%s", folder, (uintmax_t)found.st_ino, ending);
    return true;
}

// A negative offset means that the write has ended at the file's position.
static void note_write(int file, int64_t offset, ssize_t written) {
    char path[PATH_MAX];
    if (written <= 0 || !path_of_note(file, "written", path)) {
        return;
    }
    if (offset < 0) {
        offset = lseek(file, 0, SEEK_CUR) - written;
    }

    int note = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (note < 0 || syscall(SYS_write, note, &offset, sizeof offset) < 0) {
        abort();
    }
    close(note);
}

static int sync_file(long call, int file) {
    char written[PATH_MAX];
    char syncing[PATH_MAX];
    if (!path_of_note(file, "written", written) || !path_of_note(file, "syncing", syncing)) {
        return (int)syscall(call, file);
    }

    // Until the sync returns, its writes may still be lost.
    if (rename(written, syncing) != 0 && errno != ENOENT) {
        abort();
    }

    int result = (int)syscall(call, file);
    if (result == 0) {
        unlink(syncing);
    }
    return result;
}

ssize_t write(int file, const void *bytes, size_t count) {
    ssize_t written = syscall(SYS_write, file, bytes, count);
    note_write(file, -1, written);
    throttle(file, written);
    return written;
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    ssize_t written = syscall(SYS_pwrite64, file, bytes, count, offset);
    note_write(file, offset, written);
    throttle(file, written);
    return written;
}

int fsync(int file) {
    return sync_file(SYS_fsync, file);
}

int fdatasync(int file) {
    return sync_file(SYS_fdatasync, file);
}

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset) {
    const char *delay_ms = getenv("SLOW_READ_MS");
    if (delay_ms && count <= BLOCK_BYTES_MAX) {
        usleep(1000 * atoi(delay_ms));
    }
    return syscall(SYS_pread64, file, bytes, count, offset);
}
