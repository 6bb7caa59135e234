// The life of rings. Each ends with the plain object behind it.
#include "rings.h"

#include <stdlib.h>

struct completion_rings completion_rings;
struct receive_rings receive_rings;
struct all_pair_rings all_pair_rings;

static struct pair_rings *pairs_by_number[MOST_PAIRS];

struct completion_ring *add_completion_ring(struct ibv_context *context, struct ring_memory memory) {
    struct completion_ring *ring = allocate(sizeof *ring);
    ring->memory = memory;
    ring->memory.record[ARMING_RECORD] = NO_ARMING;
    ring->plain = create_completion_queue(context, memory.len, engine_channel, 0);
    // The engine may be asleep.
    arm(ring->plain, false);
    LIST_INSERT_HEAD(&completion_rings, ring, link);
    return ring;
}

void add_receive_ring(struct ibv_srq *plain, struct ring_memory memory, bool is_list) {
    struct receive_ring *ring = allocate(sizeof *ring);
    *ring = (struct receive_ring){.memory = memory, .plain = plain, .is_list = is_list};
    LIST_INSERT_HEAD(&receive_rings, ring, link);
}

struct pair_rings *add_pair_rings(struct ibv_qp *plain, struct ring_memory sends) {
    struct pair_rings *pair = allocate(sizeof *pair);
    *pair = (struct pair_rings){.sends = sends, .plain = plain};
    // No driver checks the work of a ring. The plain pair gets at most one post for each block.
    struct pair *behind = (struct pair *)plain;
    behind->takes_sends = true;
    behind->capacity.max_send_wr = sends.len;
    behind->capacity.max_send_sge = MOST_SEND_PIECES;
    behind->capacity.max_inline_data = UINT32_MAX;

    pair->receives = plain->srq ? receive_ring_numbered(plain->srq->handle) : &pair->own_receives;
    LIST_INSERT_HEAD(&all_pair_rings, pair, link);
    return pairs_by_number[plain->qp_num] = pair;
}

struct completion_ring *completion_ring_numbered(uint32_t number) {
    struct completion_ring *ring;
    LIST_FOREACH(ring, &completion_rings, link) {
        if ((ring->handle ? ring->handle : ring->plain)->handle == number) return ring;
    }
    return NULL;
}

struct receive_ring *receive_ring_numbered(uint32_t number) {
    struct receive_ring *ring;
    LIST_FOREACH(ring, &receive_rings, link) {
        if (ring->plain->handle == number) return ring;
    }
    return NULL;
}

struct pair_rings *pair_rings_numbered(uint32_t number) {
    return pairs_by_number[number];
}

EXPORT int ibv_destroy_cq(struct ibv_cq *queue) {
    lock_engine();
    struct completion_ring *ring = completion_ring_numbered(queue->handle);
    unlock_engine();
    if ((ring && await_unused(ring->plain)) || await_unused(queue)) return EBUSY;

    lock_engine();
    if (ring) {
        LIST_REMOVE(ring, link);
        unsubscribe(&ring->subscription);
        if (ring->handle) destroy_completion_queue(ring->plain);
        free(ring->memory.allocation);
        free(ring);
    }
    unlock_engine();

    firmware_command(queue->context);
    destroy_completion_queue(queue);
    return 0;
}

EXPORT int ibv_destroy_srq(struct ibv_srq *queue) {
    if (is_in_use(queue)) return errno = EBUSY;

    lock_engine();
    struct receive_ring *ring = receive_ring_numbered(queue->handle);
    if (ring) {
        LIST_REMOVE(ring, link);
        free(ring->memory.allocation);
        free(ring);
    }
    unlock_engine();
    return destroy_shared_receive_queue(queue);
}

// On hardware, a command takes longer than the work that was posted before it. So this and the next function let that work go first.
EXPORT int ibv_modify_qp(struct ibv_qp *plain, struct ibv_qp_attr *attributes, int mask) {
    bool fails = mask & IBV_QP_STATE && attributes->qp_state == IBV_QPS_ERR;
    if (!fails) return modify_pair(plain, attributes, mask);

    lock_engine();
    run_engine();
    int error = modify_pair(plain, attributes, mask);
    // This reports the failure, for which nothing would wake the engine.
    run_engine();
    unlock_engine();
    return error;
}

EXPORT int ibv_destroy_qp(struct ibv_qp *plain) {
    lock_engine();
    struct pair_rings *pair = pair_rings_numbered(plain->qp_num);
    if (pair) {
        take_sends(pair);
        pairs_by_number[plain->qp_num] = NULL;
        LIST_REMOVE(pair, link);
        unsubscribe(&pair->subscription);
        free(pair->sends.allocation);
        free(pair);
    }

    // This may wait until another thread has acknowledged an event, for which that needs no lock of the engine.
    int error = destroy_pair(plain);
    unlock_engine();
    return error;
}
