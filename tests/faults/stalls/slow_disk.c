// A slow disk for the process that preloads this library. A sync takes SYNC_US, plus the time to write the file's unsynced bytes at
// BYTES_PER_US, and waits for all earlier syncs. Nothing is really synced, so the machine's own disk adds no delays.
// If the file that SLOW_DISK_LOG names exists, each sync appends its bytes and its path.

#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { SLOTS = 1 << 20 };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
// By inode. A test's files have few enough to share no slot.
static long unsynced[SLOTS];
static long busy_until_us;

static long *unsynced_of(int file) {
    struct stat status;
    return fstat(file, &status) == 0 && S_ISREG(status.st_mode) ? &unsynced[status.st_ino % SLOTS] : NULL;
}

static ssize_t count(int file, ssize_t written) {
    long *bytes = written > 0 ? unsynced_of(file) : NULL;
    if (bytes) __atomic_add_fetch(bytes, written, __ATOMIC_SEQ_CST);
    return written;
}

ssize_t write(int file, const void *data, size_t length) {
    return count(file, syscall(SYS_write, file, data, length));
}

ssize_t pwrite64(int file, const void *data, size_t length, off64_t offset) {
    return count(file, syscall(SYS_pwrite64, file, data, length, offset));
}

static void record(int file, long bytes) {
    int log = open(getenv("SLOW_DISK_LOG"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (log < 0) return;
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) > 0) dprintf(log, "%ld %s\n", bytes, path);
    close(log);
}

int fsync(int file) {
    long *slot = unsynced_of(file), bytes = slot ? __atomic_exchange_n(slot, 0, __ATOMIC_SEQ_CST) : 0;
    record(file, bytes);
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    long now_us = time.tv_sec * 1000000 + time.tv_nsec / 1000;
    pthread_mutex_lock(&lock);
    long done_us = busy_until_us = (busy_until_us > now_us ? busy_until_us : now_us) + SYNC_US + bytes / BYTES_PER_US;
    pthread_mutex_unlock(&lock);
    time = (struct timespec){done_us / 1000000, done_us % 1000000 * 1000};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL) != 0) {}
    return 0;
}

int fdatasync(int file) {
    return fsync(file);
}
