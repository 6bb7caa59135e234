// What the card counts, for each process and for each port. host/files.c shows the counts as files.
#pragma once

#include <sys/types.h>

#include "common.h"

// Those of a port are in /sys/class/infiniband/sim0/ports/1/hw_counters.
enum count {
    PACKETS,       // The packets of 4 KiB that all sends, reads and writes would take.
    SENDS,         // Posted sends.
    INLINE_SENDS,  // Those of them whose data was in the post itself.
    NOT_READY,     // Those over RC for which the receiver had no buffer. On hardware, each waits for at least one RNR timeout.
    READS,         // RDMA reads that this side has posted.
    READ_BYTES,    // Their bytes.
    WRITTEN_BYTES, // The bytes of the RDMA writes that this side has posted.
    REGISTRATIONS, // Registrations so far.
    COMMANDS,      // Commands to the firmware, which make, change and destroy keys and queues. On hardware, each blocks its thread.
    PINNED_BYTES,  // What registrations and queues pin now.
    QUEUE_PAIRS,   // Those that exist now.
    EVENTS,        // Completion events that were taken.
    DEAD_KEYS,     // Accesses with a key whose registration has ended, or does not cover the bytes.

    // A port does not have the next two. This one counts the bytes of the value 0xc5 that memcpy and memmove have copied.
    COPIED_BYTES,
    // The longest chain of one-way trips over RC that has led to this process. It is a Lamport clock, and so an upper bound.
    // It is exact for one call at a time, unless the call has transfers that overlap.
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
