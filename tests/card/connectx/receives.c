// Receive rings: their buffers become those of the plain card.
#include "memory.h"
#include "rings.h"

static struct ibv_sge buffer_at(struct receive_ring *ring, uint16_t index) {
    // An entry of a shared ring begins with its link.
    size_t offset = ring->plain ? sizeof(struct mlx5_wqe_srq_next_seg) : 0;
    return piece_of((void *)((char *)entry_at(&ring->memory, index) + offset));
}

void take_buffers(struct receive_ring *ring, struct ibv_qp *pair) {
    for (uint16_t posted = be32toh(ring->memory.record[MLX5_RCV_DBR]); ring->taken != posted; ring->taken++) {
        struct ibv_sge buffer = buffer_at(ring, ring->next);
        struct ibv_recv_wr request = {.wr_id = ring->next, .sg_list = &buffer, .num_sge = 1}, *bad;
        int error = pair ? post_receive(pair, &request, &bad) : post_shared_receive(ring->plain, &request, &bad);
        if (error) die("a receive ring overflows");

        struct mlx5_wqe_srq_next_seg *link = entry_at(&ring->memory, ring->next);
        ring->next = ring->is_list ? be16toh(link->next_wqe_index) : ring->next + 1;
    }
}

void finish_receive(struct completion_ring *ring, struct pair_rings *pair, const struct ibv_wc *done) {
    enum { HAS_ROUTING_HEADER = 1 << 28 };
    struct mlx5_cqe64 entry = {
        .slid = htobe16(done->slid),
        .flags_rqpn = htobe32(done->src_qp | (done->wc_flags & IBV_WC_GRH ? HAS_ROUTING_HEADER : 0)),
        .sop_drop_qpn = htobe32(done->qp_num),
        .wqe_counter = htobe16(done->wr_id),
    };

    bool is_scattered = !done->status && done->byte_len <= pair->scattered_receive;
    void *scattered = is_scattered ? (void *)buffer_at(pair->receives, done->wr_id).addr : NULL;
    complete(ring, entry, done->status ? MLX5_CQE_RESP_ERR : MLX5_CQE_RESP_SEND, done, scattered);
}
