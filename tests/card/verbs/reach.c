// Decides whether a packet reaches a queue pair.
#include <sys/uio.h>

#include "objects.h"

// A signal would still find a process whose parent has not waited for it, but that has no memory any more.
bool has_ended(pid_t process) {
    char byte;
    struct iovec here = {&byte, 1}, there = {NULL, 1};
    return process_vm_readv(process, &here, 1, &there, 1, 0) < 0 && errno == ESRCH;
}

struct shared_pair *reachable_pair(struct pair *from, uint32_t number, uint16_t lid) {
    if (number >= MOST_PAIRS) return NULL;

    struct card *card = card_of(from->verbs.context);
    struct shared_pair *to = &fabric->pairs[number];
    if (!to->is_open || to->wire != card->wire) return NULL;
    if (!card->is_roce && to->lid != lid) return NULL;
    if (cable_of(shared_of(from)) == HELD_UP) return NULL;
    return cable_of(shared_of(from)) == UNPLUGGED || cable_of(to) == UNPLUGGED ? NULL : to;
}

struct shared_pair *reachable_peer(struct pair *pair) {
    return reachable_pair(pair, pair->peer, pair->peer_lid);
}

bool peer_answers(struct pair *pair) {
    struct shared_pair *peer = reachable_peer(pair);
    if (!peer) return false;

    // The kernel would have closed the pairs of a killed process.
    if (has_ended(peer->process)) peer->is_open = false;
    return peer->is_open;
}
