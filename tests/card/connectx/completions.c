// Completion rings: their entries, and their arming.
#include <string.h>

#include "rings.h"

static void fire(struct completion_ring *ring) {
    ring->mode = UNARMED;
    ring->events++;
    raise_event(&ring->subscription);
    if (!ring->handle) return;

    struct completion_queue *queue = (struct completion_queue *)ring->handle;
    arm(ring->handle, false);
    pthread_mutex_lock(&queue->lock);
    announce(queue, now(), true);
    pthread_mutex_unlock(&queue->lock);
}

// Unlike on the plain card, a completion that the program has not read raises the event at once.
void arm_ring(struct completion_ring *ring, enum arming_mode mode, uint32_t events, uint32_t consumed) {
    // Two bits count the events. A request from before the last one is void.
    if ((events ^ ring->events) & 3) return;

    // The program counts with 24 bits.
    uint32_t unread = (ring->produced - consumed) & 0xffffff;
    uint32_t ignored = mode == ARMED_FOR_ALL ? 0 : ring->produced - ring->last_solicited;
    ring->mode = MAX(ring->mode, mode);
    if (unread > ignored) fire(ring);
}

void take_arming(struct completion_ring *ring) {
    _Atomic uint32_t *record = &ring->memory.record[ARMING_RECORD];
    if (*record == NO_ARMING) return;
    uint32_t request = be32toh(atomic_exchange(record, NO_ARMING));
    arm_ring(ring, request & MLX5_CQ_DB_REQ_NOT_SOL ? ARMED_FOR_SOLICITED : ARMED_FOR_ALL, request >> 28, request);
}

static uint8_t syndrome_of(enum ibv_wc_status status) {
    switch (status) {
    case IBV_WC_WR_FLUSH_ERR: return MLX5_CQE_SYNDROME_WR_FLUSH_ERR;
    case IBV_WC_RETRY_EXC_ERR: return MLX5_CQE_SYNDROME_TRANSPORT_RETRY_EXC_ERR;
    case IBV_WC_REM_ACCESS_ERR: return MLX5_CQE_SYNDROME_REMOTE_ACCESS_ERR;
    case IBV_WC_REM_INV_REQ_ERR: return MLX5_CQE_SYNDROME_REMOTE_INVAL_REQ_ERR;
    case IBV_WC_LOC_LEN_ERR: return MLX5_CQE_SYNDROME_LOCAL_LENGTH_ERR;
    case IBV_WC_LOC_PROT_ERR: return MLX5_CQE_SYNDROME_LOCAL_PROT_ERR;
    default: die("the status %d has no syndrome", status);
    }
}

// Moves data into the start of a completion, or into the half of a long entry before it. Returns the flag that says which.
static uint8_t scatter(struct mlx5_cqe64 *completion, void *data, uint32_t len) {
    bool is_short = len <= 32;
    mempcpy(is_short ? completion : completion - 1, data, len);
    // Hardware would not have written the buffer.
    memset(data, 0xdd, len);
    return is_short ? MLX5_INLINE_SCATTER_32 : MLX5_INLINE_SCATTER_64;
}

void complete(struct completion_ring *ring, struct mlx5_cqe64 entry, int kind, const struct ibv_wc *done, void *scattered) {
    char *end = (char *)entry_at(&ring->memory, ring->produced) + ring->memory.stride;
    struct mlx5_cqe64 *place = (struct mlx5_cqe64 *)end - 1;
    entry.byte_cnt = htobe32(done->byte_len);
    mempcpy(place, &entry, offsetof(struct mlx5_cqe64, op_own));
    if (done->status) ((uint8_t *)place)[offsetof(struct mlx5_err_cqe, syndrome)] = syndrome_of(done->status);
    uint8_t format = scattered ? scatter(place, scattered, done->byte_len) : 0;

    // The last byte hands the entry over. Its lowest bit changes with each round through the ring.
    uint8_t round = ring->produced++ / ring->memory.len % 2;
    atomic_store((_Atomic uint8_t *)&place->op_own, kind << 4 | format | round);

    bool is_solicited = done->status || done->wc_flags & WC_SOLICITED;
    if (is_solicited) ring->last_solicited = ring->produced;
    if (ring->mode == ARMED_FOR_ALL || (ring->mode == ARMED_FOR_SOLICITED && is_solicited)) fire(ring);
}
