// The thread that plays the hardware. It polls the rings while there is work, and then sleeps until the doorbell or a peer wakes it.
//
// It stops with its process, and a forked child has none.
#include <poll.h>
#include <signal.h>

#include "doorbell.h"
#include "rings.h"

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int doorbell_file;
struct ibv_comp_channel *engine_channel;

void lock_engine(void) {
    pthread_mutex_lock(&lock);
}

void unlock_engine(void) {
    pthread_mutex_unlock(&lock);
}

static bool take_completions(struct completion_ring *ring) {
    enum { BATCH = 16 };
    struct ibv_wc batch[BATCH];
    bool has_worked = false;

    for (int found; (found = poll_completions(ring->plain, BATCH, batch)) > 0; has_worked = true) {
        for (struct ibv_wc *done = batch; done < batch + found; done++) {
            struct pair_rings *pair = pair_rings_numbered(done->qp_num);
            if (is_of_send_ring(done)) {
                finish_send(ring, pair, done);
            } else {
                finish_receive(ring, pair, done);
            }
        }
    }
    return has_worked;
}

// UCX waits for this event before it destroys the pair.
static void report_failure(struct pair_rings *pair) {
    if (pair->has_reported_failure || !has_failed((struct pair *)pair->plain)) return;
    pair->has_reported_failure = true;
    raise_event(&pair->subscription);
}

bool run_engine(void) {
    bool has_worked = false;

    struct receive_ring *receives;
    LIST_FOREACH(receives, &receive_rings, link) take_buffers(receives, NULL);

    struct pair_rings *pair;
    LIST_FOREACH(pair, &all_pair_rings, link) {
        if (pair->own_receives.memory.len) take_buffers(&pair->own_receives, pair->plain);
        has_worked |= take_sends(pair);
    }

    struct completion_ring *completions;
    LIST_FOREACH(completions, &completion_rings, link) {
        take_arming(completions);
        has_worked |= take_completions(completions);
    }

    LIST_FOREACH(pair, &all_pair_rings, link) report_failure(pair);
    return has_worked;
}

// Whatever happens after this ends a sleep. One more look finds what has happened before.
static void prepare_to_sleep(void) {
    watch_doorbell();
    struct completion_ring *ring;
    LIST_FOREACH(ring, &completion_rings, link) arm(ring->plain, false);
}

static void *run(void *unused) {
    enum { LOOKS_BEFORE_SLEEP = 2 };
    // The kernel adds 50 us of slack to a nap. Without a doorbell that can wake it, the engine must go on looking.
    const struct timespec nap = {.tv_nsec = 1000}, long_nap = {.tv_nsec = MILLISECOND / 4};
    const struct timespec *sleep = doorbell_file < 0 ? &long_nap : NULL;

    enum { DOORBELL, CHANNEL, FILES };
    struct pollfd files[FILES] = {[DOORBELL] = {doorbell_file, POLLIN, 0}, [CHANNEL] = {engine_channel->fd, POLLIN, 0}};

    for (uint64_t idle_looks = 0;;) {
        lock_engine();
        while (files[CHANNEL].revents && take_event(engine_channel)) {}
        if (idle_looks >= LOOKS_BEFORE_SLEEP) prepare_to_sleep();
        idle_looks = run_engine() ? 0 : idle_looks + 1;
        unlock_engine();

        ppoll(files, FILES, idle_looks > LOOKS_BEFORE_SLEEP ? sleep : &nap, NULL);
        if (files[DOORBELL].revents) {
            answer_doorbell();
            idle_looks = 0;
        }
    }
    return NULL;
}

static void start(void) {
    doorbell_file = open_doorbell();
    engine_channel = ibv_create_comp_channel(NULL);
    if (!engine_channel) die("no channel for the engine: %m");

    // The thread inherits this mask, so that it takes none of the program's signals.
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    pthread_t thread;
    if ((errno = pthread_create(&thread, NULL, run, NULL))) die("no thread for the engine: %m");
    pthread_setname_np(thread, "connectx");
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}

void start_engine(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, start);
}
