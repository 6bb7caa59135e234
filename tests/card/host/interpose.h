// The files of this folder replace functions of the C library, so that a program sees a host with cards without root or a namespace.
#pragma once

#include <dlfcn.h>

#include "../common.h"

// The C library's own version of a function.
#define REAL(name)                                            \
    ({                                                        \
        static __typeof__(name) *_Atomic real;                \
        if (!real) real = dlsym(RTLD_NEXT, #name);            \
        (__typeof__(name) *)real;                             \
    })

// If the card writes the file at this path itself, this returns true, and sets `*file` to a descriptor with its text or to -1.
bool open_generated(const char *path, int flags, int *file);
