// The files of this folder make the card a ConnectX-7, on which an unchanged UCX takes rc_mlx5 and ud_mlx5.
//
// These transports call no library to send or to poll. They write work into rings, and read completions from rings. A thread in each
// process, the engine, turns that into posts and polls of the plain card in ../verbs, which has an object behind each ring.
//
// A program makes its rings either with the firmware's own commands, which are called DEVX (devx.c), or with verbs (direct.c).
#pragma once

#include <infiniband/mlx5dv.h>
#include <sys/queue.h>

#include "../verbs/objects.h"

// Where the events of a DEVX object go.
struct subscription {
    // NULL if nobody has subscribed.
    struct event_channel *channel;
    uint64_t cookie;
    LIST_ENTRY(subscription) link;
};

struct ring_memory {
    char *entries;
    // The doorbell record: two big-endian words, in which the program says how far it has come.
    _Atomic uint32_t *record;
    uint32_t len, stride;
    // What to free with the ring. NULL if the program has brought the memory.
    void *allocation;
};

static inline void *entry_at(const struct ring_memory *memory, uint32_t index) {
    return memory->entries + (size_t)(index % memory->len) * memory->stride;
}

struct completion_ring {
    struct ring_memory memory;
    struct ibv_cq *plain;
    // The entries so far, and how many there were after the last one that was solicited.
    uint32_t produced, last_solicited;
    enum arming_mode mode;
    uint32_t events;
    struct subscription subscription;
    // What the program holds if it has made the ring with verbs. It gets the events, but no completion.
    struct ibv_cq *handle;
    LIST_ENTRY(completion_ring) link;
};

struct receive_ring {
    struct ring_memory memory;
    // NULL for the ring of a single pair.
    struct ibv_srq *plain;
    // Each entry names the next one. Otherwise they follow each other.
    bool is_list;
    uint16_t taken, next;
    LIST_ENTRY(receive_ring) link;
};

// The rings of a queue pair.
struct pair_rings {
    struct ring_memory sends;
    uint16_t blocks_taken;
    struct ibv_qp *plain;
    struct receive_ring *receives, own_receives;
    // Reads and receives up to these lengths arrive in their completion instead of their buffer.
    uint32_t scattered_read, scattered_receive;
    struct subscription subscription;
    bool has_reported_failure;
    // The peer's address as a command has given it, for queries.
    char path[44];
    LIST_ENTRY(pair_rings) link;
};

// ---- engine.c. Its lock covers all rings and subscriptions, and is taken before any lock of the plain card.

void lock_engine(void);
void unlock_engine(void);
void start_engine(void);
// The plain completion queues wake the engine through this.
extern struct ibv_comp_channel *engine_channel;

// The callers of all functions below hold the lock.

// Does all work that is due, and returns true if there was some.
bool run_engine(void);

// ---- rings.c

extern LIST_HEAD(completion_rings, completion_ring) completion_rings;
extern LIST_HEAD(receive_rings, receive_ring) receive_rings;
extern LIST_HEAD(all_pair_rings, pair_rings) all_pair_rings;

struct completion_ring *add_completion_ring(struct ibv_context *context, struct ring_memory memory);
void add_receive_ring(struct ibv_srq *plain, struct ring_memory memory, bool is_list);
struct pair_rings *add_pair_rings(struct ibv_qp *plain, struct ring_memory sends);

// These return NULL for an object without a ring, such as those of rc_verbs.
struct completion_ring *completion_ring_numbered(uint32_t number);
struct receive_ring *receive_ring_numbered(uint32_t number);
struct pair_rings *pair_rings_numbered(uint32_t number);

// ---- sends.c

// Posts the new work of a ring, and returns true if there was some.
bool take_sends(struct pair_rings *pair);
bool is_of_send_ring(const struct ibv_wc *done);
void finish_send(struct completion_ring *ring, struct pair_rings *pair, const struct ibv_wc *done);

// ---- receives.c

// Posts the new buffers of a ring. `pair` is NULL for a shared one.
void take_buffers(struct receive_ring *ring, struct ibv_qp *pair);
void finish_receive(struct completion_ring *ring, struct pair_rings *pair, const struct ibv_wc *done);

// ---- completions.c

// Adds an entry, whose kind is one of MLX5_CQE_*. If `scattered` is not NULL, the data moves from there into the entry.
void complete(struct completion_ring *ring, struct mlx5_cqe64 entry, int kind, const struct ibv_wc *done, void *scattered);
// The program says how many of the ring's events it has seen, and how many of its entries it has read.
void arm_ring(struct completion_ring *ring, enum arming_mode mode, uint32_t events, uint32_t consumed);
// Arms the ring if its doorbell record asks for that.
void take_arming(struct completion_ring *ring);
// The engine leaves this in the record when it has taken the request.
#define NO_ARMING UINT32_MAX
enum { ARMING_RECORD = 1 };

// ---- events.c

void subscribe(struct subscription *subscription, struct mlx5dv_devx_event_channel *channel, uint64_t cookie);
void unsubscribe(struct subscription *subscription);
void raise_event(struct subscription *subscription);
