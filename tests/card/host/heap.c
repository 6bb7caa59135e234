// Tells the ledger about memory that returns to the heap, and holds up threads that move a block.
#include <malloc.h>
#include <string.h>

#include "interpose.h"

// UCX copies shorter messages, and checking each of the many small allocations would slow every test down.
enum { SHORTEST = 4 << 10 };

void card_given_back(const void *start, size_t len);

static void (*real_free)(void *);

// Looking a function up may call `free`. So the little that is freed before this stays allocated.
__attribute__((constructor)) static void find_free(void) {
    real_free = REAL(free);
}

EXPORT void free(void *memory) {
    if (!memory || !real_free) return;

    int error = errno;
    size_t len = malloc_usable_size(memory);
    if (len >= SHORTEST) card_given_back(memory, len);
    errno = error;
    real_free(memory);
}

// With CARD_REALLOC_MS, a thread that handles a datagram pauses when the old block is gone, and its caller lacks the new one.
EXPORT void *realloc(void *old, size_t len) {
    if (!old || !handles_datagram || !setting("CARD_REALLOC_MS", 0)) return REAL(realloc)(old, len);

    size_t old_len = malloc_usable_size(old);
    void *moved = allocate(len);
    mempcpy(moved, old, MIN(old_len, len));
    memset(old, 0x5a, old_len);
    sleep_for_setting("CARD_REALLOC_MS");
    free(old);
    return moved;
}
