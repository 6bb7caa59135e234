// Keeps `auto://` from moving to shared memory, so that it takes the card.
//
// A server invites the clients of its own host to an abstract Unix socket. Here it cannot bind that, so it logs a warning and
// treats all clients as remote. The sockets of `shm://` and `unix://` have paths, and work as usual.
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>

#include "interpose.h"

static bool is_for_invitations(const struct sockaddr_un *address, socklen_t len) {
    // `ShmInvite::path` in the transport makes these names.
    static const char prefix[] = "\0ucrpc-";
    size_t prefix_len = sizeof prefix - 1;
    return len >= offsetof(struct sockaddr_un, sun_path) + prefix_len && address->sun_family == AF_UNIX &&
           memcmp(address->sun_path, prefix, prefix_len) == 0;
}

EXPORT int bind(int socket, __CONST_SOCKADDR_ARG address, socklen_t len) {
    if (is_for_invitations(address.__sockaddr_un__, len)) {
        errno = EOPNOTSUPP;
        return -1;
    }
    return REAL(bind)(socket, address, len);
}
