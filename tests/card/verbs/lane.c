// A lane is a list of chunks. The sender appends one when the last is full, and uses again those that the receiver has left.
//
// The sender stores `tail` after it has written a message, and the receiver stores `head` after it has read one. So each of them
// touches only bytes that the other one has finished with.
#include "lane.h"

// A chunk begins with the position of the next one. Its messages follow, and then a `size` of 0.
enum { ALIGNMENT = 64, FIRST_MESSAGE = ALIGNMENT };

static uint64_t chunk_of(uint64_t position) {
    return position - position % CHUNK_BYTES;
}

static uint64_t *link_of(uint64_t chunk) {
    return in_chunks(chunk);
}

static struct message *message_at(uint64_t position) {
    return in_chunks(position);
}

static uint64_t new_chunk(void) {
    return (uint64_t)take_number(&fabric->chunks_made, MOST_CHUNKS, "chunks for messages") * CHUNK_BYTES;
}

struct outbound *lane_to(struct outbound **list, struct inbox *inbox) {
    for (struct outbound *out = *list; out; out = out->next) {
        if (out->inbox == inbox) return out;
    }

    uint32_t number = take_number(&fabric->lanes_made, MOST_LANES, "lanes between completion queues");
    struct lane *lane = lane_numbered(number);
    uint64_t chunk = new_chunk();
    lane->head = lane->tail = chunk + FIRST_MESSAGE;

    uint32_t first = inbox->first_lane;
    do {
        lane->next_in_inbox = first;
    } while (!atomic_compare_exchange_weak(&inbox->first_lane, &first, number));

    struct outbound *out = allocate(sizeof *out);
    *out = (struct outbound){.next = *list, .inbox = inbox, .lane = lane, .oldest_chunk = chunk};
    *list = out;
    return out;
}

static uint64_t spare_chunk(struct outbound *out) {
    uint64_t oldest = out->oldest_chunk;
    if (oldest == chunk_of(out->lane->head)) return new_chunk();

    out->oldest_chunk = *link_of(oldest);
    return oldest;
}

struct message *lane_reserve(struct outbound *out, uint32_t len) {
    uint32_t size = (sizeof(struct message) + len + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
    uint64_t position = out->lane->tail;

    // A chunk is never filled to its end, so that the closing `size` has room.
    if (position % CHUNK_BYTES + size >= CHUNK_BYTES) {
        uint64_t next = spare_chunk(out);
        *link_of(chunk_of(position)) = next;
        message_at(position)->size = 0;
        position = next + FIRST_MESSAGE;
    }

    out->reserved = position;
    struct message *message = message_at(position);
    *message = (struct message){.size = size, .len = len};
    return message;
}

void lane_publish(struct outbound *out) {
    out->lane->tail = out->reserved + message_at(out->reserved)->size;
}

const struct message *lane_next(struct lane *lane, uint64_t *position) {
    if (*position == lane->tail) return NULL;
    if (!message_at(*position)->size) *position = *link_of(chunk_of(*position)) + FIRST_MESSAGE;

    const struct message *message = message_at(*position);
    *position += message->size;
    return message;
}
