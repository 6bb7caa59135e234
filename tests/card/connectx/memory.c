// The functions of memory.h. All this memory has keys in the plain card's table.
#include "memory.h"

#include <stdlib.h>

#include "../verbs/objects.h"

uint32_t make_indirect_key(uint8_t tag, uint32_t parent, uint64_t shift) {
    return take_key(tag, (struct grant){.parent = parent, .shift = shift});
}

struct ibv_sge resolve(struct ibv_sge memory) {
    // The plain card reports a dead key.
    struct registration *slot = slot_of(memory.lkey);
    if (slot->key != memory.lkey) return memory;

    memory.addr += slot->grant.shift;
    if (slot->grant.parent) memory.lkey = slot->grant.parent;
    return memory;
}

struct ibv_sge piece_of(const struct mlx5_wqe_data_seg *segment) {
    return resolve((struct ibv_sge){be64toh(segment->addr), be32toh(segment->byte_count), be32toh(segment->lkey)});
}

struct ibv_dm *allocate_device_memory(struct ibv_context *context, struct ibv_alloc_dm_attr *wanted) {
    if (wanted->length > DEVICE_MEMORY_BYTES || wanted->comp_mask) return refuse(EINVAL);
    firmware_command(context);
    struct device_memory *memory = allocate(sizeof *memory + wanted->length);
    memory->verbs.context = context;
    memory->len = wanted->length;
    return &memory->verbs;
}

int free_device_memory(struct ibv_dm *memory) {
    firmware_command(memory->context);
    free(memory);
    return 0;
}

// Its addresses begin at 0.
struct ibv_mr *register_device_memory(struct ibv_pd *domain, struct ibv_dm *memory, uint64_t offset, size_t len,
                                      unsigned access) {
    unsigned allowed = IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_WRITE | IBV_ACCESS_REMOTE_READ | IBV_ACCESS_REMOTE_ATOMIC |
                       IBV_ACCESS_ZERO_BASED | IBV_ACCESS_OPTIONAL_RANGE;
    if (access & ~allowed || offset + len > ((struct device_memory *)memory)->len) return refuse(EINVAL);

    firmware_command(domain->context);
    uint64_t start = (uintptr_t)((struct device_memory *)memory)->bytes + offset;
    struct grant grant = {.domain = domain->handle, .access = access, .start = start, .len = len, .shift = start};
    uint32_t key = take_key(USUAL_TAG, grant);

    struct ibv_mr *region = allocate(sizeof *region);
    *region = (struct ibv_mr){.context = domain->context, .pd = domain, .length = len, .lkey = key, .rkey = key};
    return region;
}

// Its number is a key that allows nothing.
struct user_memory {
    struct mlx5dv_devx_umem devx;
    struct ibv_context *context;
    size_t len;
};

EXPORT struct mlx5dv_devx_umem *mlx5dv_devx_umem_reg(struct ibv_context *context, void *start, size_t len, uint32_t access) {
    if (!pin(context, len)) return NULL;
    firmware_command(context);

    struct user_memory *memory = allocate(sizeof *memory);
    *memory = (struct user_memory){.context = context, .len = len};
    memory->devx.umem_id = take_key(USUAL_TAG, (struct grant){.start = (uintptr_t)start});
    return &memory->devx;
}

EXPORT int mlx5dv_devx_umem_dereg(struct mlx5dv_devx_umem *devx) {
    struct user_memory *memory = (struct user_memory *)devx;
    firmware_command(memory->context);
    end_key(devx->umem_id);
    unpin(memory->context, memory->len);
    free(memory);
    return 0;
}

char *user_memory_numbered(uint32_t number) {
    if (slot_of(number)->key != number) die("a command names the memory %#x, which is not registered", number);
    return (char *)slot_of(number)->grant.start;
}
