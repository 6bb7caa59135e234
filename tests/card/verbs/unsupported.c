// What UCX asks of every device, and the card does not have. The real libraries would look for their own data behind its objects.
#include <infiniband/verbs.h>

#include "../common.h"

EXPORT int ibv_get_device_index(struct ibv_device *device) {
    return -1;
}

EXPORT int ibv_fork_init(void) {
    return 0;
}

// Nothing is pinned, so a fork needs no protection.
EXPORT enum ibv_fork_status ibv_is_fork_initialized(void) {
    return IBV_FORK_UNNEEDED;
}

EXPORT int ibv_query_ece(struct ibv_qp *pair, struct ibv_ece *options) {
    return errno = EOPNOTSUPP;
}

EXPORT int ibv_set_ece(struct ibv_qp *pair, struct ibv_ece *options) {
    return errno = EOPNOTSUPP;
}

EXPORT int ibv_query_port_speed(struct ibv_context *context, uint32_t port, uint64_t *speed) {
    return errno = EOPNOTSUPP;
}

EXPORT struct ibv_mr *ibv_reg_dmabuf_mr(struct ibv_pd *domain, uint64_t offset, size_t len, uint64_t iova, int file,
                                        int access) {
    errno = EOPNOTSUPP;
    return NULL;
}

// The plain card is none of NVIDIA's, and no EFA.

DEFAULT bool mlx5dv_is_supported(struct ibv_device *device) {
    return false;
}

DEFAULT struct ibv_context *mlx5dv_open_device(struct ibv_device *device, void *attributes) {
    errno = EOPNOTSUPP;
    return NULL;
}

EXPORT int efadv_query_device(struct ibv_context *context, void *attributes, uint32_t len) {
    return EOPNOTSUPP;
}
