// Tells the ledger about memory that returns to the heap.
#include <malloc.h>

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
