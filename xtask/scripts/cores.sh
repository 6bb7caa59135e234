#!/bin/bash
# Checks in a guest with eight virtual CPUs that a concurrent server uses them all. With four or fewer, it starts no more dispatchers.
set -euo pipefail
cd "$(dirname "$0")/../.."
suite=$(cargo test --workspace --test ordinary --no-run --message-format=json-render-diagnostics |
    sed -n 's/.*"executable":"\([^"]*\/ordinary-[^"]*\)".*/\1/p')
for over in tcp shm; do
    for case in a_server_uses_as_many_threads_as_there_are_cores busy_side_connections_get_more_threads; do
        UCRPC_UCX_LIBRARY=none UCRPC_CHILD=$over+concurrent/$case xtask/scripts/rdma-vm.sh --cpus 8 -- "$suite"
    done
done
