#!/bin/sh
# Runs the generated conversations of tests/ordinary over verbs. Start it with `cargo xtask card`.
# UCRPC_SEED and UCRPC_SESSIONS choose the sessions, as on the other transports.
set -eu
cd "$(dirname "$0")/../.."
sends() { cat /sys/class/infiniband/sim0/ports/1/hw_counters/rdma_sends; }

# These are the two kinds of server on ucx:// in tests/ordinary/case.rs. The case is started directly, so it keeps our UCX_TLS.
# auto:// would not do, because a channel whose connections break avoids RDMA for a while.
for server in ucx-posix ucx-posix+concurrent; do
    before=$(sends)
    UCX_TLS=rc UCRPC_CHILD=$server/generated_conversations_agree_with_the_model cargo test --workspace --test ordinary

    if [ "$(sends)" = "$before" ]; then
        echo 'card: nothing went over the card' >&2
        exit 1
    fi
done
