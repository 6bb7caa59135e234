// Direct verbs: the library allocates the rings of an object, and mlx5dv_init_obj shows them to the program.
//
// UCX makes its UD pairs in this way, and with UCX_IB_MLX5_DEVX=no all its objects.
#include <stdlib.h>
#include <string.h>

#include "doorbell.h"
#include "memory.h"
#include "rings.h"

// The record comes first, and `more` bytes follow the entries.
static struct ring_memory allocate_ring(uint32_t len, uint32_t stride, size_t more) {
    enum { ALIGNMENT = 4096 };
    char *start = allocate(2 * ALIGNMENT + (size_t)len * stride + more);
    char *entries = start + 2 * ALIGNMENT - (uintptr_t)start % ALIGNMENT;
    return (struct ring_memory){.entries = entries, .record = (void *)start, .len = len, .stride = stride, .allocation = start};
}

EXPORT struct ibv_cq_ex *mlx5dv_create_cq(struct ibv_context *context, struct ibv_cq_init_attr_ex *wanted,
                                          struct mlx5dv_cq_init_attr *direct) {
    bool has_size = direct && direct->comp_mask & MLX5DV_CQ_INIT_ATTR_MASK_CQE_SIZE;
    size_t len = ring_len((size_t)wanted->cqe + 1), stride = has_size ? direct->cqe_size : COMPLETION_BYTES;
    if (!wanted->cqe || wanted->cqe > MOST_COMPLETIONS) return refuse(EINVAL);
    if (stride != COMPLETION_BYTES && stride != 2 * COMPLETION_BYTES) return refuse(EINVAL);

    struct ibv_cq *handle = create_completion_queue(context, len - 1, wanted->channel, len * stride);
    if (!handle) return NULL;
    handle->cq_context = wanted->cq_context;
    firmware_command(context);

    struct ring_memory memory = allocate_ring(len, stride, 0);
    for (size_t i = 1; i <= len; i++) ((struct mlx5_cqe64 *)(memory.entries + i * stride) - 1)->op_own = MLX5_CQE_INVALID << 4;

    lock_engine();
    add_completion_ring(context, memory)->handle = handle;
    unlock_engine();
    return (struct ibv_cq_ex *)handle;
}

// A pair has rings if its completion queues have.
EXPORT struct ibv_qp *ibv_create_qp(struct ibv_pd *domain, struct ibv_qp_init_attr *wanted) {
    lock_engine();
    struct completion_ring *sent = completion_ring_numbered(wanted->send_cq->handle);
    struct completion_ring *received = completion_ring_numbered(wanted->recv_cq->handle);
    unlock_engine();
    if (!sent || !received) return create_plain_pair(domain, wanted);

    struct pair_size size;
    if (!size_pair(wanted, &size)) return NULL;
    struct ibv_qp_init_attr behind = *wanted;
    behind.send_cq = sent->plain;
    behind.recv_cq = received->plain;
    struct ibv_qp *plain = create_pair(domain, &behind, size.bytes);
    if (!plain) return NULL;

    struct ring_memory sends = allocate_ring(size.blocks, BLOCK_BYTES, size.receives * RECEIVE_BYTES);
    lock_engine();
    add_pair_rings(plain, sends)->own_receives.memory = (struct ring_memory){
        .entries = sends.entries + size.blocks * BLOCK_BYTES,
        .record = sends.record,
        .len = size.receives,
        .stride = RECEIVE_BYTES,
    };
    unlock_engine();
    return plain;
}

EXPORT struct ibv_qp *mlx5dv_create_qp(struct ibv_context *context, struct ibv_qp_init_attr_ex *wanted,
                                       struct mlx5dv_qp_init_attr *direct) {
    // The extended attributes begin with the usual ones.
    return ibv_create_qp(wanted->pd, (struct ibv_qp_init_attr *)wanted);
}

static void describe_pair(struct ibv_qp *plain, struct mlx5dv_qp *out) {
    struct pair_rings *pair = pair_rings_numbered(plain->qp_num);
    if (!pair) {
        // UCX makes such a pair only to learn how many blocks a send takes.
        out->sq = (__typeof__(out->sq)){NULL, ((struct pair *)plain)->blocks, BLOCK_BYTES};
        return;
    }

    struct ring_memory sends = pair->sends, receives = pair->own_receives.memory;
    out->comp_mask = 0;
    out->dbrec = (void *)sends.record;
    out->sq = (__typeof__(out->sq)){sends.entries, sends.len, sends.stride};
    out->rq = (__typeof__(out->rq)){receives.entries, receives.len, receives.stride};
    out->bf = (__typeof__(out->bf)){doorbell + SEND_REGISTERS, SEND_REGISTER_BYTES};
}

static bool describe_completions(struct ibv_cq *handle, struct mlx5dv_cq *out) {
    struct completion_ring *ring = completion_ring_numbered(handle->handle);
    if (!ring) return false;

    *out = (struct mlx5dv_cq){
        .buf = ring->memory.entries,
        .dbrec = (void *)ring->memory.record,
        .cqe_cnt = ring->memory.len,
        .cqe_size = ring->memory.stride,
        .cq_uar = doorbell,
        .cqn = handle->handle,
    };
    return true;
}

// Only this call tells a shared queue of rc_mlx5 from one of rc_verbs, so it gets its ring here.
static void describe_receives(struct ibv_srq *plain, struct mlx5dv_srq *out) {
    if (!receive_ring_numbered(plain->handle)) {
        // Only the driver keeps an entry free. The queue is still empty.
        struct receive_queue *queue = &((struct shared_receive_queue *)plain)->queue;
        free(queue->buffers);
        queue->buffers = allocate(++queue->capacity * sizeof *queue->buffers);
        add_receive_ring(plain, allocate_ring(queue->capacity, SHARED_RECEIVE_BYTES, 0), true);
    }

    struct ring_memory memory = receive_ring_numbered(plain->handle)->memory;
    *out = (struct mlx5dv_srq){
        .buf = memory.entries,
        .dbrec = (void *)memory.record,
        .stride = memory.stride,
        .tail = memory.len - 1,
        .comp_mask = out->comp_mask & MLX5DV_SRQ_MASK_SRQN,
        .srqn = plain->handle,
    };
}

// UCX copies the vector at once.
static void describe_address(struct address *address, struct mlx5dv_ah *out) {
    enum { IS_GLOBAL = 1 << 30 };
    static _Thread_local struct mlx5_wqe_av vector;
    vector = (struct mlx5_wqe_av){.rlid = htobe16(address->lid), .grh_gid_fl = htobe32(address->is_global ? IS_GLOBAL : 0)};
    memcpy(vector.rgid, &address->gid, sizeof vector.rgid);
    out->av = &vector;
}

EXPORT int mlx5dv_init_obj(struct mlx5dv_obj *objects, uint64_t kinds) {
    if (kinds & MLX5DV_OBJ_PD) objects->pd.out->pdn = objects->pd.in->handle;
    if (kinds & MLX5DV_OBJ_AH) describe_address((struct address *)objects->ah.in, objects->ah.out);
    if (kinds & MLX5DV_OBJ_DM) objects->dm.out->buf = ((struct device_memory *)objects->dm.in)->bytes;

    bool has_rings = true;
    lock_engine();
    if (kinds & MLX5DV_OBJ_SRQ) describe_receives(objects->srq.in, objects->srq.out);
    if (kinds & MLX5DV_OBJ_CQ) has_rings = describe_completions(objects->cq.in, objects->cq.out);
    if (kinds & MLX5DV_OBJ_QP) describe_pair(objects->qp.in, objects->qp.out);
    unlock_engine();
    return has_rings ? 0 : EINVAL;
}
