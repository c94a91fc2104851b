// Preloaded into a node, so that no tick, heartbeat or checkpoint disturbs a count.
// Its standard input is a socket for commands of one letter, each of which is sent back when it is done:
// after `s`, the clocks run SLOWDOWN times more slowly, and Callgrind counts; `d` makes Callgrind dump and reset its counts.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

#define SECOND_NS 1000000000

static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);
static _Atomic int64_t slowed_at_ns;
static _Atomic int64_t wall_offset_ns;

static int64_t to_ns(struct timespec time) {
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

static struct timespec from_ns(int64_t ns) {
    return (struct timespec){ns / SECOND_NS, ns % SECOND_NS};
}

static int64_t real_ns(clockid_t clock) {
    struct timespec time;
    real_clock_gettime(clock, &time);
    return to_ns(time);
}

static int64_t slow_ns(void) {
    return slowed_at_ns + (real_ns(CLOCK_MONOTONIC) - slowed_at_ns) / SLOWDOWN;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!slowed_at_ns || (clock != CLOCK_MONOTONIC && clock != CLOCK_REALTIME)) {
        return real_clock_gettime(clock, time);
    }

    *time = from_ns(slow_ns() + (clock == CLOCK_REALTIME ? wall_offset_ns : 0));
    return 0;
}

// Rust gives the kernel absolute deadlines. By the real clock, those would have passed, and waiting threads would spin.
long syscall(long number, ...) {
    va_list arguments;
    va_start(arguments, number);
    long address = va_arg(arguments, long);
    long operation = va_arg(arguments, long);
    long value = va_arg(arguments, long);
    const struct timespec *deadline = va_arg(arguments, const struct timespec *);
    long other = va_arg(arguments, long);
    long mask = va_arg(arguments, long);
    va_end(arguments);

    struct timespec real_deadline;
    if (slowed_at_ns && number == SYS_futex && (operation & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && deadline) {
        real_deadline = from_ns(to_ns(*deadline) - slow_ns() + real_ns(CLOCK_MONOTONIC));
        deadline = &real_deadline;
    }
    return real_syscall(number, address, operation, value, deadline, other, mask);
}

static void *obey(void *unused) {
    char command;
    while (read(STDIN_FILENO, &command, 1) == 1) {
        if (command == 's') {
            wall_offset_ns = real_ns(CLOCK_REALTIME) - real_ns(CLOCK_MONOTONIC);
            slowed_at_ns = real_ns(CLOCK_MONOTONIC);
            CALLGRIND_START_INSTRUMENTATION;
        } else {
            CALLGRIND_DUMP_STATS;
        }

        if (write(STDIN_FILENO, &command, 1) != 1) {
            break;
        }
    }
    return unused;
}

__attribute__((constructor)) static void install(void) {
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = dlsym(RTLD_NEXT, "syscall");

    pthread_t thread;
    pthread_create(&thread, nullptr, obey, nullptr);
}
