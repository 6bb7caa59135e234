// Gives programs a limit on locked memory that they can raise without a privilege. Only the card's registrations and queues count against it.
//
// It is stored as RLIMIT_LOCKS, which Linux has not enforced since 2.4.25, and which is unlimited by default. So `ulimit -l` works, and
// children inherit it.
#include <sys/resource.h>
#include <sys/types.h>

#include "interpose.h"

static __rlimit_resource_t stored_as(__rlimit_resource_t resource) {
    return resource == RLIMIT_MEMLOCK ? RLIMIT_LOCKS : resource;
}

EXPORT int getrlimit(__rlimit_resource_t resource, struct rlimit *limit) {
    return REAL(getrlimit)(stored_as(resource), limit);
}

EXPORT int getrlimit64(__rlimit_resource_t resource, struct rlimit64 *limit) {
    return REAL(getrlimit64)(stored_as(resource), limit);
}

EXPORT int setrlimit(__rlimit_resource_t resource, const struct rlimit *limit) {
    return REAL(setrlimit)(stored_as(resource), limit);
}

EXPORT int setrlimit64(__rlimit_resource_t resource, const struct rlimit64 *limit) {
    return REAL(setrlimit64)(stored_as(resource), limit);
}

EXPORT int prlimit(pid_t process, __rlimit_resource_t resource, const struct rlimit *new, struct rlimit *old) {
    return REAL(prlimit)(process, stored_as(resource), new, old);
}

EXPORT int prlimit64(pid_t process, __rlimit_resource_t resource, const struct rlimit64 *new, struct rlimit64 *old) {
    return REAL(prlimit64)(process, stored_as(resource), new, old);
}
