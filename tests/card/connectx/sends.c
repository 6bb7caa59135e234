// Send rings: their work becomes posts to the plain card.
//
// Work consists of segments, whose sizes are multiples of 16 bytes: one for control, then a datagram's address or the remote memory
// of a transfer, and then the data.
#include <string.h>

#include "memory.h"
#include "rings.h"

enum { SEGMENT_BYTES = 16, MOST_SEGMENTS = 64 };

// What a completion must know of its work. It travels as the post's id, in which a receive has only an index.
union label {
    uint64_t id;
    struct {
        uint16_t index;
        uint8_t opcode;
        bool is_of_send_ring, is_signaled, is_scattered;
    };
};

// Each of the next three functions adds a segment to a request, and returns its size.

static size_t read_address(const struct mlx5_wqe_av *segment, struct ibv_send_wr *request, struct address *address) {
    uint32_t destination = be32toh(segment->dqp_dct);
    request->wr.ud.remote_qpn = destination & 0xffffff;
    request->wr.ud.ah = &address->verbs;
    address->lid = be16toh(segment->rlid);
    if (!(destination & MLX5_EXTENDED_UD_AV)) return SEGMENT_BYTES;

    mempcpy(&address->gid, segment->rgid, sizeof address->gid);
    return sizeof *segment;
}

static size_t read_remote_memory(const struct mlx5_wqe_raddr_seg *segment, struct ibv_send_wr *request) {
    struct ibv_sge memory = resolve((struct ibv_sge){.addr = be64toh(segment->raddr), .lkey = be32toh(segment->rkey)});
    request->wr.rdma.remote_addr = memory.addr;
    request->wr.rdma.rkey = memory.lkey;
    return sizeof *segment;
}

static size_t read_data(const struct mlx5_wqe_data_seg *segment, struct ibv_send_wr *request) {
    struct ibv_sge *piece = &request->sg_list[request->num_sge++];
    uint32_t len = be32toh(segment->byte_count);
    if (!len) die("a piece of length 0 means 2 GiB to a ConnectX");
    if (!(len & MLX5_INLINE_SEG)) {
        *piece = piece_of(segment);
        return sizeof *segment;
    }

    size_t header = sizeof segment->byte_count;
    *piece = (struct ibv_sge){.addr = (uintptr_t)segment + header, .length = len & ~MLX5_INLINE_SEG};
    request->send_flags |= IBV_SEND_INLINE;
    return (header + piece->length + SEGMENT_BYTES - 1) / SEGMENT_BYTES * SEGMENT_BYTES;
}

static enum ibv_wr_opcode plain_opcode(uint8_t opcode) {
    switch (opcode) {
    case MLX5_OPCODE_NOP: return WR_NOTHING;
    case MLX5_OPCODE_SEND: return IBV_WR_SEND;
    case MLX5_OPCODE_RDMA_READ: return IBV_WR_RDMA_READ;
    case MLX5_OPCODE_RDMA_WRITE: return IBV_WR_RDMA_WRITE;
    default: die("work of the kind %#x is not simulated", opcode);
    }
}

static void post(struct pair_rings *pair, const struct mlx5_wqe_ctrl_seg *control, size_t size) {
    uint32_t head = be32toh(control->opmod_idx_opcode);
    union label label = {.index = head >> 8, .opcode = head, .is_of_send_ring = true};
    label.is_signaled = control->fm_ce_se & MLX5_WQE_CTRL_CQ_UPDATE;

    struct ibv_sge pieces[MOST_SEGMENTS];
    struct ibv_send_wr request = {.sg_list = pieces, .opcode = plain_opcode(label.opcode)}, *bad;
    request.send_flags = IBV_SEND_SIGNALED | (control->fm_ce_se & MLX5_WQE_CTRL_SOLICITED ? IBV_SEND_SOLICITED : 0);

    struct address address = {0};
    const char *at = (char *)(control + 1), *end = (char *)control + size;
    bool is_read = request.opcode == IBV_WR_RDMA_READ;
    if (pair->plain->qp_type == IBV_QPT_UD) at += read_address((void *)at, &request, &address);
    if (is_read || request.opcode == IBV_WR_RDMA_WRITE) at += read_remote_memory((void *)at, &request);
    while (at < end && request.opcode != WR_NOTHING) at += read_data((void *)at, &request);

    label.is_scattered = is_read && request.num_sge == 1 && pieces[0].length <= pair->scattered_read;
    request.wr_id = label.id;
    if ((errno = post_send(pair->plain, &request, &bad))) die("a send ring has invalid work: %m");
}

bool take_sends(struct pair_rings *pair) {
    uint16_t posted = be32toh(pair->sends.record[MLX5_SND_DBR]);
    if (pair->blocks_taken == posted) return false;
    if (pair->plain->state < IBV_QPS_RTS) die("a pair has work before it is ready to send");

    while (pair->blocks_taken != posted) {
        const struct mlx5_wqe_ctrl_seg *control = entry_at(&pair->sends, pair->blocks_taken);
        uint16_t index = be32toh(control->opmod_idx_opcode) >> 8;
        size_t size = be32toh(control->qpn_ds) % MOST_SEGMENTS * SEGMENT_BYTES;
        if (index != pair->blocks_taken || !size) die("a send ring was overwritten");

        // The work may wrap around the end of the ring.
        _Alignas(SEGMENT_BYTES) char whole[MOST_SEGMENTS * SEGMENT_BYTES];
        for (size_t at = 0; at < size; at += BLOCK_BYTES) {
            mempcpy(whole + at, entry_at(&pair->sends, pair->blocks_taken++), BLOCK_BYTES);
        }
        post(pair, (void *)whole, size);
    }
    return true;
}

bool is_of_send_ring(const struct ibv_wc *done) {
    return (union label){.id = done->wr_id}.is_of_send_ring;
}

static void *target_of_read(struct pair_rings *pair, uint16_t index) {
    size_t offset = sizeof(struct mlx5_wqe_ctrl_seg) + sizeof(struct mlx5_wqe_raddr_seg);
    return (void *)piece_of((void *)((char *)entry_at(&pair->sends, index) + offset)).addr;
}

void finish_send(struct completion_ring *ring, struct pair_rings *pair, const struct ibv_wc *done) {
    union label label = {.id = done->wr_id};
    struct mlx5_cqe64 entry = {
        .sop_drop_qpn = htobe32(label.opcode << 24 | done->qp_num),
        .wqe_counter = htobe16(label.index),
    };

    if (done->status) {
        complete(ring, entry, MLX5_CQE_REQ_ERR, done, NULL);
    } else if (label.is_signaled) {
        complete(ring, entry, MLX5_CQE_REQ, done, label.is_scattered ? target_of_read(pair, label.index) : NULL);
    }
}
