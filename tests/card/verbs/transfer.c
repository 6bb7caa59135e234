// RDMA reads and writes, which copy between the address spaces of two processes without the peer's help.
#include <sys/uio.h>

#include "objects.h"

static struct ibv_sge remote_memory(const struct work *work) {
    return (struct ibv_sge){.addr = work->remote_start, .length = work->len, .lkey = work->remote_key};
}

// The key is looked at first. An honest peer closes its pair and then ends the registration, so a key that is gone is a fault only
// if the pair is open after that.
static enum ibv_wc_status check_peer(struct pair *pair, const struct work *work, uint32_t access, const char *use) {
    struct card *card = card_of(pair->verbs.context);
    struct shared_pair *peer = reachable_peer(pair);
    if (!peer) return IBV_WC_RETRY_EXC_ERR;

    bool is_allowed = key_allows(peer->domain, remote_memory(work), access);
    if (!peer->is_open) return IBV_WC_RETRY_EXC_ERR;
    if (is_allowed) return IBV_WC_SUCCESS;

    report_dead_key(card, remote_memory(work), use);
    return IBV_WC_REM_ACCESS_ERR;
}

static enum ibv_wc_status transfer(struct pair *pair, const struct work *work) {
    bool is_read = work->opcode == IBV_WC_RDMA_READ;
    uint32_t access = is_read ? IBV_ACCESS_REMOTE_READ : IBV_ACCESS_REMOTE_WRITE;
    enum ibv_wc_status status = check_peer(pair, work, access, "remote memory");
    if (status != IBV_WC_SUCCESS || !work->len) return status;

    struct iovec here[MOST_TRANSFER_PIECES], there = {(void *)work->remote_start, work->len};
    for (int i = 0; i < work->piece_count; i++) {
        here[i] = (struct iovec){(void *)work->pieces[i].addr, work->pieces[i].length};
    }
    pid_t peer = fabric->pairs[pair->peer].process;
    ssize_t moved = (is_read ? process_vm_readv : process_vm_writev)(peer, here, work->piece_count, &there, 1, 0);
    int error = moved < 0 ? errno : EFAULT;

    // The bytes of a read count only if the peer has kept its pair and its registration until the end.
    status = check_peer(pair, work, access, "remote memory, during the transfer");
    if (status != IBV_WC_SUCCESS || moved == (ssize_t)work->len) return status;

    // A killed process leaves its pairs open.
    if (error == ESRCH) return IBV_WC_RETRY_EXC_ERR;
    if (error != EFAULT) die("the card needs process_vm_readv and process_vm_writev, which fail with error %d", error);
    report_fault("registered memory is not mapped: %u bytes at %p of process %d", work->len, there.iov_base, peer);
    return IBV_WC_REM_ACCESS_ERR;
}

enum ibv_wc_status read_from_peer(struct pair *pair, const struct work *work) {
    for (int i = 0; i < work->piece_count; i++) {
        if (!check_local_key(pair, work->pieces[i], IBV_ACCESS_LOCAL_WRITE, "the target of a read")) {
            return IBV_WC_LOC_PROT_ERR;
        }
    }
    return transfer(pair, work);
}

enum ibv_wc_status write_to_peer(struct pair *pair, const struct work *work) {
    struct shared_pair *peer = reachable_peer(pair);
    if (!peer) return IBV_WC_RETRY_EXC_ERR;

    // A write cannot be taken back, so a peer that closes its pair waits for it.
    uint32_t writers = work->len ? 1 : 0;
    peer->writers += writers;
    enum ibv_wc_status status = transfer(pair, work);
    peer->writers -= writers;
    return status;
}
