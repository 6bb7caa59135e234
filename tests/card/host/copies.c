// Counts the bytes of marked data that memcpy and memmove copy.
//
// A test fills its payload with the mark. A copy counts whole if the mark is in its middle. So the headers that travel with a
// payload add a little, but the many copies of futures and other structures add nothing.
#include <string.h>

#include "../counts.h"

enum { MARK = 0xc5, MARK_LEN = 8, SHORTEST = 32 };

static void count_if_marked(const unsigned char *from, size_t len) {
    if (len < SHORTEST) return;

    for (int i = 0; i < MARK_LEN; i++) {
        if (from[len / 2 + i] != MARK) return;
    }
    atomic_fetch_add_explicit(&own_counts->of[COPIED_BYTES], len, memory_order_relaxed);
}

// The C library's memmove by another name. Looking the real one up would call memcpy.
void *__memmove_chk(void *to, const void *from, size_t len, size_t room);

EXPORT void *memmove(void *to, const void *from, size_t len) {
    count_if_marked(from, len);
    return __memmove_chk(to, from, len, len);
}

EXPORT void *memcpy(void *to, const void *from, size_t len) __attribute__((alias("memmove")));
