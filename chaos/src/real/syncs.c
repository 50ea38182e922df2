// A library for LD_PRELOAD that delays fsync and fdatasync. The file that CHAOS_SYNC_DELAY_FILE
// names has the delay in milliseconds. A waiting sync keeps reading it, so a stall can be ended.

#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

constexpr long STEP_MS = 10;

static const char *delay_file;

// Creating the file tells the harness that the library was loaded.
[[gnu::constructor]] static void start() {
    delay_file = getenv("CHAOS_SYNC_DELAY_FILE");
    int file = delay_file ? open(delay_file, O_RDONLY | O_CREAT | O_CLOEXEC, 0600) : -1;
    if (0 <= file) close(file);
}

static long long delay_ms() {
    int file = delay_file ? open(delay_file, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return 0;
    char text[32] = {};
    ssize_t size = read(file, text, sizeof text - 1);
    close(file);
    return 0 < size ? atoll(text) : 0;
}

static int delayed(long call, int file) {
    const struct timespec step = {.tv_nsec = STEP_MS * 1000000L};
    for (long long waited_ms = 0; waited_ms < delay_ms(); waited_ms += STEP_MS) nanosleep(&step, nullptr);
    return (int)syscall(call, file);
}

int fsync(int file) { return delayed(SYS_fsync, file); }

int fdatasync(int file) { return delayed(SYS_fdatasync, file); }
