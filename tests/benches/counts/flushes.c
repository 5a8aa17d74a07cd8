// Counts the flushes of a process that preloads this library: each one appends a byte to the file in FLUSHES_FILE.
// A tracer would stop the threads, and so change the number of their wake-ups.

#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int counter = -1;

__attribute__((constructor)) static void open_counter(void) {
    const char *path = getenv("FLUSHES_FILE");
    counter = path ? open(path, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
}

static int flush(long call, int file) {
    if (counter >= 0 && write(counter, ".", 1) != 1) {
        abort();
    }
    return (int)syscall(call, file);
}

int fsync(int file) { return flush(SYS_fsync, file); }

int fdatasync(int file) { return flush(SYS_fdatasync, file); }
