#!/bin/bash
# xtask/scripts/fabric-rdma.sh UCRPC [RUN...]: checks `ucrpc fabric` in three guests with four Soft-RoCE rails. It needs jq.
# A run is `faulty`, with five faults at once, or `sound`. The default is one faulty run and ten sound ones.
# FABRIC_REPORTS names an empty folder that keeps the reports.
set -euo pipefail
scripts=$(dirname "$(realpath "$0")")
ucrpc=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- faulty sound{,,,,,,,,,}

if [ -z "${RDMA_VM:-}" ]; then
    temporary=$(mktemp -d)
    trap 'rm -rf "$temporary"' EXIT
    share=${FABRIC_REPORTS:-$temporary}
    for key in key other-key; do (umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >"$share/$key"); done
    "$scripts/rdma-vm.sh" --nodes 3 --share "$share" --timeout 3600 -- bash "$scripts/fabric-rdma.sh" "$ucrpc" "$@"
    exit
fi

share=$RDMA_VM_SHARE
switch=$scripts/rdma-switch.sh
export UCRPC_KEY_FILE=$share/key RUST_BACKTRACE=0
# Short queues let UCX start quickly under emulation.
export UCX_IB_RX_QUEUE_LEN=256 UCX_IB_RX_BUFS_GROW=96 UCX_IB_TX_BUFS_GROW=96

mkfifo /run/never
barriers=0
barrier() {
    barriers=$((barriers + 1))
    : >"$share/barrier.$barriers.$RDMA_VM_NODE"
    for node in 0 1 2; do
        until [ -e "$share/barrier.$barriers.$node" ]; do read -rt 1 <>/run/never || :; done
    done
}

check() { # AGENTS EXPECTED
    local report=$share/report.$barriers found
    # The speed of an emulated guest depends on what else its host does.
    "$ucrpc" fabric "$1" --time 20ms --size 128k --timeout 10 --slow-factor inf --json --html "$report.html" >"$report.json" || :

    jq -r '(.findings[] | "\(.host), \(.port): \(.what)"), "\([.rails[].trials[]] | length) trials in \(.seconds) s"' "$report.json"
    found=$(jq -r '[.rails[].name, (.findings[] | "\(.host)\(.peer // "")/\(.port // "")/\(.cause)")] | join(" ")' "$report.json")
    [ "$found" = "rxe0:1 rxe1:1 rxe2:1 rxe3:1$2" ] || { echo "fabric: FAILED: $found"; status=1; }
}

# Node 2 numbers two of its cards the other way round, and has a second agent with a wrong key.
if [ "$RDMA_VM_NODE" = 2 ]; then
    "$switch" wire 4 , cards 1 0 2 3
    read -r _ < <(UCRPC_KEY_FILE=$share/other-key "$ucrpc" fabric --agent --listen 0.0.0.0:7473)
else
    "$switch" wire 4 , cards 0 1 2 3
fi
read -r _ < <("$ucrpc" fabric --agent)
agents=list://10.78.0.1:7472,10.78.0.2:7472,10.78.0.3:7472
status=0

for run; do
    case $run$RDMA_VM_NODE in
    faulty0) "$switch" loss 2 5 ;;
    faulty1) "$switch" dead 0 && mv /dev/infiniband/uverbs3 /dev/ ;;
    faulty2) "$switch" small-mtu 1 ;;
    esac

    barrier
    case $run$RDMA_VM_NODE in
    faulty0) check $agents,10.78.0.3:7473 ' 10.78.0.3:7473//key node1/rxe3:1/device_file node2/rxe0:1/mtu node0/rxe2:1/loss node1/rxe0:1/dead' ;;
    sound0) check $agents '' ;;
    esac
    barrier

    [ "$run" = sound ] || "$switch" mend
    [ ! -e /dev/uverbs3 ] || mv /dev/uverbs3 /dev/infiniband/
done
exit $status
