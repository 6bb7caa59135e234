// The ledger has the memory of each post over RC, on both sides, until the post or its pair ends.
//
// Hardware may touch that memory at any time until then. So giving it back is a fault at once, even if this card has moved the bytes
// already. Memory is given back by `free`, by the end of its registration, and by the allocators that call `card_given_back`.
//
// The exception is a poster that ends a registration, and then its pair. UCX 1.13 does that with its own registrations of targets when a
// worker with a full pair is destroyed. Hardware then only fails the post, so that is a fault only if the post succeeds here.
#include <inttypes.h>
#include <unistd.h>

#include "objects.h"

static struct entry *take_entry(void) {
    struct ledger *ledger = &fabric->ledger;
    for (uint32_t word = 0; word < MOST_ENTRIES / 64; word++) {
        for (uint64_t taken = ledger->taken[word]; ~taken;) {
            int bit = __builtin_ctzll(~taken);
            if (!atomic_compare_exchange_weak(&ledger->taken[word], &taken, taken | UINT64_C(1) << bit)) continue;

            raise_to(&ledger->words_used, word + 1);
            return &ledger->entries[64 * word + bit];
        }
    }
    die("there can be only %d pieces of unfinished posts at once", MOST_ENTRIES);
}

static void add(struct entry **list, struct use use) {
    if (!use.len) return;

    struct entry *entry = take_entry();
    entry->use = use;
    entry->ended_key = ANY_KEY;
    entry->next = *list;
    entry->version++;
    *list = entry;
    fabric->pairs[use.poster].entries++;
}

void enter_in_ledger(struct pair *pair, const struct ibv_send_wr *request, struct work *work) {
    if (pair->verbs.qp_type != IBV_QPT_RC) return;
    uint32_t own = pair->verbs.qp_num;

    for (int i = 0; i < request->num_sge && !(request->send_flags & IBV_SEND_INLINE); i++) {
        struct ibv_sge piece = request->sg_list[i];
        add(&work->local_entries, (struct use){own, own, piece.addr, piece.length, piece.lkey});
    }
    if (request->opcode == IBV_WR_RDMA_READ || request->opcode == IBV_WR_RDMA_WRITE) {
        add(&work->remote_entry, (struct use){own, pair->peer, request->wr.rdma.remote_addr, work->len, request->wr.rdma.rkey});
    }
}

void remove_from_ledger(struct entry **list) {
    while (*list) {
        struct entry *entry = *list;
        size_t index = entry - fabric->ledger.entries;
        *list = entry->next;

        fabric->pairs[entry->use.poster].entries--;
        entry->version++;
        fabric->ledger.taken[index / 64] &= ~(UINT64_C(1) << index % 64);
    }
}

// Returns false if the entry is free, or if its process has changed it meanwhile.
static bool read_entry(struct entry *entry, struct use *use) {
    uint32_t version = entry->version;
    *use = entry->use;
    atomic_thread_fence(memory_order_acquire);
    return version % 2 && entry->version == version;
}

static bool can_touch_this_process(struct use use) {
    struct shared_pair *poster = &fabric->pairs[use.poster], *owner = &fabric->pairs[use.owner];
    return poster->is_open && owner->is_open && owner->process == getpid() && !has_ended(poster->process);
}

void check_ledger(uintptr_t start, size_t len, uint32_t key) {
    struct ledger *ledger = &fabric->ledger;
    for (uint32_t word = 0; word < ledger->words_used; word++) {
        for (uint64_t taken = ledger->taken[word]; taken; taken &= taken - 1) {
            struct use use;
            struct entry *entry = &ledger->entries[64 * word + __builtin_ctzll(taken)];
            if (!read_entry(entry, &use)) continue;

            bool overlaps = use.start < start + len && start < use.start + use.len;
            if (!overlaps || (key != ANY_KEY && key != use.key) || !can_touch_this_process(use)) continue;

            if (key != ANY_KEY && use.poster == use.owner) {
                entry->ended_key = key;
                continue;
            }
            report_fault("early release: %u bytes at %#" PRIx64 " are %s, although %s post for them has not ended", use.len, use.start,
                         key == ANY_KEY ? "given back" : "deregistered", use.poster == use.owner ? "this process's" : "a peer's");
            return;
        }
    }
}

void check_keys_in_ledger(const struct entry *list) {
    for (; list; list = list->next) {
        if (list->ended_key != list->use.key) continue;
        report_fault("early release: %u bytes at %#" PRIx64 " were deregistered before this process's post for them had ended",
                     list->use.len, list->use.start);
    }
}

EXPORT void card_given_back(const void *start, size_t len) {
    if (fabric) check_ledger((uintptr_t)start, len, ANY_KEY);
}
