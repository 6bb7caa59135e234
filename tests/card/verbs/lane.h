// A lane is an unbounded queue of messages in shared memory, with one sender and one receiver.
#pragma once

#include <infiniband/verbs.h>

#include "fabric.h"

struct message {
    // Its bytes in the lane, with this header.
    uint32_t size;
    uint32_t len;
    // The receiver sees it from this time on.
    uint64_t due;
    uint64_t trips;
    // Its place in the receiver's stock. A datagram has 0.
    uint64_t claim;
    uint32_t to_pair, from_pair;
    uint16_t from_lid;
    bool is_solicited, has_immediate;
    uint32_t immediate;
    // A datagram's destination, which RoCE puts before the data.
    union ibv_gid to_gid;
    char data[];
};

// This leaves room for the headers of the chunk and of the message.
enum { LONGEST_SEND = CHUNK_BYTES - 256 };

// The sender's end of a lane, in its own memory.
struct outbound {
    struct outbound *next;
    struct inbox *inbox;
    struct lane *lane;
    // The first of the chunks that have not been used again.
    uint64_t oldest_chunk;
    // Where the message of `lane_reserve` lies.
    uint64_t reserved;
    uint64_t last_due;
};

// Finds the lane to an inbox in a sender's list, or opens one.
struct outbound *lane_to(struct outbound **list, struct inbox *inbox);

// Makes room for a message with `len` bytes of data, and sets its `size` and `len`. The receiver sees it after `lane_publish`.
struct message *lane_reserve(struct outbound *out, uint32_t len);
void lane_publish(struct outbound *out);

// Returns the message at `*position` and advances that, or returns NULL at the end. The receiver frees messages by moving `head`.
const struct message *lane_next(struct lane *lane, uint64_t *position);

static inline struct lane *lane_numbered(uint32_t number) {
    return number ? &fabric->lanes[number] : NULL;
}

#define FOR_EACH_LANE(name, inbox) \
    for (struct lane *name = lane_numbered((inbox)->first_lane); name; name = lane_numbered(name->next_in_inbox))
