// The kinds of memory that only a ConnectX has: indirect keys, memory on the device, and the memory that a program brings for rings.
#pragma once

#include <infiniband/mlx5dv.h>

// Makes a key with this lowest byte, whose addresses are those of `parent` less `shift`.
uint32_t make_indirect_key(uint8_t tag, uint32_t parent, uint64_t shift);
// The key and the address by which the plain card knows this memory.
struct ibv_sge resolve(struct ibv_sge memory);
struct ibv_sge piece_of(const struct mlx5_wqe_data_seg *segment);

// UCX sends from the device's memory what is a little too long to be inline.
enum { DEVICE_MEMORY_BYTES = 128 << 10 };
struct device_memory {
    struct ibv_dm verbs;
    size_t len;
    _Alignas(16) char bytes[];
};

struct ibv_dm *allocate_device_memory(struct ibv_context *context, struct ibv_alloc_dm_attr *wanted);
int free_device_memory(struct ibv_dm *memory);
struct ibv_mr *register_device_memory(struct ibv_pd *domain, struct ibv_dm *memory, uint64_t offset, size_t len,
                                      unsigned access);

// The start of the memory to which mlx5dv_devx_umem_reg has given this number.
char *user_memory_numbered(uint32_t number);
