// Delays a process's reads or sends until just before its peer closes the pair. cables.h has the switch.
//
// Hardware may be that late, because it repeats whatever has had no answer.
#include <unistd.h>

#include "objects.h"

bool is_delayed(struct pair *pair, enum cable_state kind) {
    struct shared_pair *own = shared_of(pair);
    if (cable_of(own) != kind || pair->verbs.qp_type != IBV_QPT_RC) return false;
    return !fabric->pairs[pair->peer].is_closing && peer_answers(pair);
}

void await_delayed_work(struct pair *pair) {
    struct shared_pair *own = shared_of(pair), *peer = &fabric->pairs[pair->peer];
    if (!own->is_open || !pair->peer) return;

    own->is_closing = true;
    if (cable_of(peer) != LATE_READS && cable_of(peer) != LATE_SENDS) return;

    // The peer's process does its card's work, and may be stopped.
    for (uint64_t end = now() + SECOND / 2; peer->entries && peer_answers(pair) && now() < end;) usleep(2000);
}
