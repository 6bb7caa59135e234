// For LD_PRELOAD in beside_nixl.py. The thread that loads the first module of a UCX creates the file `stalled`, and waits until the test
// has removed it. It gives up after 3 s, because ucrpc rightly keeps the test from loading NIXL meanwhile.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <string.h>
#include <unistd.h>

void *dlopen(const char *path, int flags) {
    static atomic_flag has_stalled = ATOMIC_FLAG_INIT;
    if (path && strstr(path, "/ucx/libuct_") && !atomic_flag_test_and_set(&has_stalled)) {
        close(creat("stalled", 0600));
        for (int naps = 0; naps < 300 && access("stalled", F_OK) == 0; naps++) usleep(10000);
    }
    // As a tail call, this keeps the caller's search path.
    return ((void *(*)(const char *, int))dlsym(RTLD_NEXT, "dlopen"))(path, flags);
}
