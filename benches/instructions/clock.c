// A simulated clock, which src/main.rs preloads for the rows with the default wait policy, and examples/sharing.rs for its server.
//
// That policy decides by the clock whether callers borrow the loop, and whether they spin. Under valgrind all code is about fifty
// times slower, so with the real clock it would soon give up both, at a moment that depends on the machine's load.
//
// Connecting needs timers, so the clock follows the real one until the program sends itself SIGUSR1. From then on, time passes only
// through what the program does, and no timer expires. Valgrind runs one thread at a time, so the variables need no lock.

#define _GNU_SOURCE
#include <sched.h>
#include <signal.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000L

// Each reading takes this long, so that a loop which waits for the clock ends.
#define READING_NS 100

// A yield takes as long as a quick server needs to answer.
#define YIELD_NS 5000

// A spinning dispatcher polls its sockets and reads the clock about this often. If only its readings counted, one spin would keep the
// CPU for seconds of real time.
#define SPIN_POLL_NS 5000

// After this many polls in a row that neither waited nor found anything, a dispatcher is spinning.
#define POLLS_BEFORE_SPIN 8

// The resolution of the coarse clock, as in a kernel with 250 ticks a second.
#define TICK_NS 4000000

// The program's own timeouts never expire, so an alarm ends it if it hangs. Its calls take about a second.
#define ALARM_SECONDS 120

// The kernel compares absolute timeouts with the real clock. This one is ahead, so that they do not expire at once.
#define AHEAD_SECONDS (2 * ALARM_SECONDS)

// The simulated time, or 0 before the signal.
static volatile long now_ns;

static int empty_polls;

static int is_monotonic(clockid_t clock) {
    return clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!now_ns || !is_monotonic(clock)) {
        int result = syscall(SYS_clock_gettime, clock, time);
        time->tv_sec += is_monotonic(clock) ? AHEAD_SECONDS : 0;
        return result;
    }
    long ns = now_ns += READING_NS;
    if (clock == CLOCK_MONOTONIC_COARSE) {
        ns -= ns % TICK_NS;
    }
    time->tv_sec = ns / SECOND_NS;
    time->tv_nsec = ns % SECOND_NS;
    return 0;
}

static void simulate(int signal) {
    (void)signal;
    struct timespec real;
    clock_gettime(CLOCK_MONOTONIC, &real);
    // Every run begins at a tick.
    now_ns = ((real.tv_sec * SECOND_NS + real.tv_nsec) / TICK_NS + 1) * TICK_NS;
    alarm(ALARM_SECONDS);
}

__attribute__((constructor)) static void await_signal(void) {
    signal(SIGUSR1, simulate);
}

int sched_yield(void) {
    empty_polls = 0;
    now_ns += now_ns ? YIELD_NS : 0;
    return syscall(SYS_sched_yield);
}

// This timer ends the lease of a borrowed loop. Callers renew it by the simulated clock, so in real time it would expire between
// two renewals. At full speed it never expires while they call.
int timerfd_settime(int timer, int flags, const struct itimerspec *value, struct itimerspec *old) {
    struct itimerspec later = *value;
    later.it_value.tv_sec += now_ns ? AHEAD_SECONDS : 0;
    return syscall(SYS_timerfd_settime, timer, flags, &later, old);
}

// A dispatcher's sleep would end in real time too, and its thread would take the loop back for no reason.
int epoll_wait(int set, struct epoll_event *events, int count, int timeout_ms) {
    int found = syscall(SYS_epoll_pwait, set, events, count, now_ns && timeout_ms > 0 ? -1 : timeout_ms, NULL, 0);
    empty_polls = found == 0 && timeout_ms == 0 ? empty_polls + 1 : 0;
    now_ns += now_ns && empty_polls > POLLS_BEFORE_SPIN ? SPIN_POLL_NS : 0;
    return found;
}
