// What the card counts, for each process and for each port. host/files.c shows the counts as files.
#pragma once

#include <sys/types.h>

#include "common.h"

// docs/rdma-tests.md says what each one means.
enum count {
    PACKETS,
    SENDS,
    INLINE_SENDS,
    READS,
    READ_BYTES,
    WRITTEN_BYTES,
    REGISTRATIONS,
    PINNED_BYTES,
    QUEUE_PAIRS,
    EVENTS,
    DEAD_KEYS,
    // A port does not have these.
    COPIED_BYTES,
    TRIPS,
    COUNT_KINDS
};

extern const char *const count_names[COUNT_KINDS];

struct counts {
    _Atomic uint64_t of[COUNT_KINDS];
};

// Those of this process. Other processes see them after `publish_own_counts`.
extern struct counts *_Atomic own_counts;
void publish_own_counts(void);

// A port is known by the folder of its device in sysfs, because two planted hosts may use one name. NULL if there is no such folder.
struct counts *map_port_counts(const char *device_folder);

// These return zeros for a port or a process that has not used the card.
struct counts read_port_counts(const char *device_folder);
struct counts read_process_counts(pid_t process);

// Adds to a count of a port and of this process.
static inline void count(struct counts *port, enum count kind, int64_t amount) {
    atomic_fetch_add_explicit(&port->of[kind], amount, memory_order_relaxed);
    atomic_fetch_add_explicit(&own_counts->of[kind], amount, memory_order_relaxed);
}

// TRIPS is a Lamport clock: the length of the longest chain of one-way trips that has led to this process. It needs no timing, and
// is an upper bound, because whatever a process has received counts as a cause of all that it sends later.
static inline uint64_t trips_after(uint64_t more) {
    return own_counts->of[TRIPS] + more;
}

static inline void observe_trips(uint64_t trips) {
    raise_to(&own_counts->of[TRIPS], trips);
}
