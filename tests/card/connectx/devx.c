// The firmware's commands that create, change and destroy objects. The program brings the memory of their rings, and has pinned it.
#include <stdlib.h>
#include <string.h>

#include "commands.h"
#include "memory.h"
#include "rings.h"

struct mlx5dv_devx_obj {
    enum opcode made_by;
    struct ibv_context *context;
    union {
        uint32_t key;
        struct completion_ring *completions;
        struct ibv_srq *receives;
        struct pair_rings *pair;
    };
    // A command names a pair's protection domain only by its number.
    struct ibv_pd domain;
};

static void *record_of(const void *command, struct field memory, struct field offset) {
    return user_memory_numbered(get(command, memory)) + get(command, offset);
}

// Each of the next four functions returns the number of the new object, or sets `errno` and returns 0.

static uint32_t create_mkey(struct mlx5dv_devx_obj *object, const void *command) {
    firmware_command(object->context);
    uint64_t shift = get(command, MKEY_PARENT_START) - get(command, MKEY_START);
    object->key = make_indirect_key(get(command, MKEY_TAG), get(command, MKEY_PARENT), shift);
    return object->key >> 8;
}

static uint32_t create_cq(struct mlx5dv_devx_obj *object, const void *command) {
    firmware_command(object->context);
    struct ring_memory memory = {
        .entries = user_memory_numbered(get(command, CQ_UMEM)),
        .record = record_of(command, CQ_DBR_UMEM, CQ_DBR_OFFSET),
        .len = 1 << get(command, CQ_LOG_SIZE),
        .stride = COMPLETION_BYTES << get(command, CQ_CQE_SIZE),
    };

    lock_engine();
    object->completions = add_completion_ring(object->context, memory);
    unlock_engine();
    return object->completions->plain->handle;
}

static uint32_t create_rmp(struct mlx5dv_devx_obj *object, const void *command) {
    enum { LINKED_LIST = 0 };
    struct ring_memory memory = {
        .entries = user_memory_numbered(get(command, RMP_UMEM)),
        .record = record_of(command, RMP_DBR_UMEM, RMP_DBR_OFFSET),
        .len = 1 << get(command, RMP_LOG_SIZE),
        .stride = SHARED_RECEIVE_BYTES,
    };
    object->receives = create_shared_receive_queue(&object->domain, memory.len, 0);

    lock_engine();
    add_receive_ring(object->receives, memory, get(command, RMP_TYPE) == LINKED_LIST);
    unlock_engine();
    return object->receives->handle;
}

static struct ibv_qp_init_attr queues_of(const void *command) {
    lock_engine();
    struct completion_ring *sent = completion_ring_numbered(get(command, QP_SEND_CQ));
    struct completion_ring *received = completion_ring_numbered(get(command, QP_RECEIVE_CQ));
    struct receive_ring *receives = receive_ring_numbered(get(command, QP_RMP));
    unlock_engine();

    if (!sent || !received || !receives) die("a command names a ring that does not exist");
    return (struct ibv_qp_init_attr){.send_cq = sent->plain, .recv_cq = received->plain, .srq = receives->plain};
}

static uint32_t create_qp(struct mlx5dv_devx_obj *object, const void *command) {
    struct ring_memory memory = {
        .entries = user_memory_numbered(get(command, QP_UMEM)),
        .record = record_of(command, QP_DBR_UMEM, QP_DBR_OFFSET),
        .len = 1 << get(command, QP_LOG_SQ_SIZE),
        .stride = BLOCK_BYTES,
    };
    struct ibv_qp_init_attr wanted = queues_of(command);
    wanted.qp_type = IBV_QPT_RC;
    object->domain.handle = get(command, QP_PD);

    struct ibv_qp *plain = create_pair(&object->domain, &wanted, 0);
    if (!plain) return 0;
    // Its subscriber gets that event instead.
    ((struct pair *)plain)->fails_with_event = false;

    lock_engine();
    object->pair = add_pair_rings(plain, memory);
    object->pair->scattered_read = 32 * get(command, QP_SCATTER_READS);
    object->pair->scattered_receive = 32 * get(command, QP_SCATTER_RECEIVES);
    unlock_engine();
    return plain->qp_num;
}

EXPORT struct mlx5dv_devx_obj *mlx5dv_devx_obj_create(struct ibv_context *context, const void *command, size_t len,
                                                      void *answer, size_t answer_len) {
    struct mlx5dv_devx_obj *object = allocate(sizeof *object);
    *object = (struct mlx5dv_devx_obj){.made_by = get(command, OPCODE), .context = context, .domain.context = context};

    uint32_t number = 0;
    switch (object->made_by) {
    case CREATE_MKEY: number = create_mkey(object, command); break;
    case CREATE_CQ: number = create_cq(object, command); break;
    case CREATE_RMP: number = create_rmp(object, command); break;
    case CREATE_QP: number = create_qp(object, command); break;
    default: errno = EOPNOTSUPP;
    }
    if (!number) {
        free(object);
        return NULL;
    }

    memset(answer, 0, answer_len);
    put(answer, CREATED_NUMBER, number);
    return object;
}

EXPORT int mlx5dv_devx_obj_destroy(struct mlx5dv_devx_obj *object) {
    int error = 0;
    switch (object->made_by) {
    case CREATE_CQ: error = ibv_destroy_cq(object->completions->plain); break;
    case CREATE_RMP: error = ibv_destroy_srq(object->receives); break;
    case CREATE_QP: error = ibv_destroy_qp(object->pair->plain); break;
    default:
        firmware_command(object->context);
        end_key(object->key);
    }
    if (!error) free(object);
    return error;
}

// The card has one event for each kind of object: a completion, or that a failed pair has taken its last receive buffer.
EXPORT int mlx5dv_devx_subscribe_devx_event(struct mlx5dv_devx_event_channel *channel, struct mlx5dv_devx_obj *object,
                                            uint16_t events_size, uint16_t events[], uint64_t cookie) {
    enum { COMPLETION = 0, LAST_BUFFER = 0x13 };
    if (!object || (object->made_by != CREATE_QP && object->made_by != CREATE_CQ)) return errno = EOPNOTSUPP;
    uint16_t event = object->made_by == CREATE_QP ? LAST_BUFFER : COMPLETION;
    if (events_size != sizeof event || events[0] != event) return errno = EOPNOTSUPP;

    lock_engine();
    subscribe(object->made_by == CREATE_QP ? &object->pair->subscription : &object->completions->subscription, channel, cookie);
    unlock_engine();
    return 0;
}

EXPORT int mlx5dv_devx_qp_modify(struct ibv_qp *plain, const void *command, size_t len, void *answer, size_t answer_len) {
    struct pair_rings *pair = pair_rings_numbered(plain->qp_num);
    struct ibv_qp_attr wanted = {0};
    int mask = IBV_QP_STATE;

    switch (get(command, OPCODE)) {
    case RST2INIT_QP: wanted.qp_state = IBV_QPS_INIT; break;
    case INIT2RTR_QP:
        wanted.qp_state = IBV_QPS_RTR;
        wanted.dest_qp_num = get(command, QP_REMOTE_QPN);
        wanted.ah_attr.dlid = get(command, QP_REMOTE_LID);
        mask |= IBV_QP_DEST_QPN | IBV_QP_AV;
        if (pair) memcpy(pair->path, (char *)command + QP_PATH_BYTE, sizeof pair->path);
        break;
    case RTR2RTS_QP:
        wanted.qp_state = IBV_QPS_RTS;
        wanted.max_rd_atomic = 1 << get(command, QP_LOG_MAX_READS);
        mask |= IBV_QP_MAX_QP_RD_ATOMIC;
        break;
    case TO_ERROR_QP: wanted.qp_state = IBV_QPS_ERR; break;
    default: return errno = EOPNOTSUPP;
    }
    return ibv_modify_qp(plain, &wanted, mask);
}

EXPORT int mlx5dv_devx_qp_query(struct ibv_qp *plain, const void *command, size_t len, void *answer, size_t answer_len) {
    firmware_command(plain->context);
    memset(answer, 0, answer_len);
    put(answer, QP_REMOTE_QPN, ((struct pair *)plain)->peer);

    struct pair_rings *pair = pair_rings_numbered(plain->qp_num);
    if (pair) memcpy((char *)answer + QP_PATH_BYTE, pair->path, sizeof pair->path);
    return 0;
}

EXPORT int mlx5dv_devx_obj_modify(struct mlx5dv_devx_obj *object, const void *command, size_t len, void *answer,
                                  size_t answer_len) {
    if (object->made_by != CREATE_QP) return errno = EOPNOTSUPP;
    return mlx5dv_devx_qp_modify(object->pair->plain, command, len, answer, answer_len);
}

EXPORT int mlx5dv_devx_obj_query(struct mlx5dv_devx_obj *object, const void *command, size_t len, void *answer,
                                 size_t answer_len) {
    if (object->made_by != CREATE_QP) return errno = EOPNOTSUPP;
    return mlx5dv_devx_qp_query(object->pair->plain, command, len, answer, answer_len);
}
