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

    number=0
    for run; do
        report=$share/report.$((number++)).json
        expected='rxe0:1 rxe1:1 rxe2:1 rxe3:1'
        [ "$run" = sound ] || expected+=' 10.78.0.3:7473//key node1/rxe3:1/device_file node2/rxe0:1/mtu node0/rxe2:1/loss node1/rxe0:1/dead'

        jq -r '(.findings[] | "\(.host), \(.port): \(.what)"), "\([.rails[].trials[]] | length) trials in \(.seconds) s"' "$report"
        found=$(jq -r '[.rails[].name, (.findings[] | "\(.host)\(.peer // "")/\(.port // "")/\(.cause)")] | join(" ")' "$report")
        [ "$found" = "$expected" ] || { echo "fabric: FAILED: $found"; exit 1; }
    done
    exit
fi

share=$RDMA_VM_SHARE
switch=$scripts/rdma-switch.sh
export UCRPC_KEY_FILE=$share/key RUST_BACKTRACE=0
# Short queues let UCX start quickly under emulation.
export UCX_IB_RX_QUEUE_LEN=256 UCX_IB_RX_BUFS_GROW=96 UCX_IB_TX_BUFS_GROW=96

agent() { # PORT
    mkfifo /run/listening
    "$ucrpc" fabric --agent --listen "0.0.0.0:$1" >/run/listening &
    read -r _ </run/listening
    rm /run/listening
}

mkfifo /run/never
barriers=0
barrier() {
    barriers=$((barriers + 1))
    : >"$share/barrier.$barriers.$RDMA_VM_NODE"
    for node in 0 1 2; do
        until [ -e "$share/barrier.$barriers.$node" ]; do read -rt 1 <>/run/never || :; done
    done
}

fabric() { # AGENTS
    local report=$share/report.$((barriers / 2))
    # The speed of an emulated guest depends on what else its host does.
    "$ucrpc" fabric "$1" --time 20ms --size 128k --timeout 20 --slow-factor inf --json --html "$report.html" >"$report.json" || :
}

# Node 2 numbers two of its cards the other way round, and has a second agent with a wrong key.
if [ "$RDMA_VM_NODE" = 2 ]; then
    "$switch" wire 4 , cards 1 0 2 3
    UCRPC_KEY_FILE=$share/other-key agent 7473
else
    "$switch" wire 4 , cards 0 1 2 3
fi
agent 7472
agents=list://10.78.0.1:7472,10.78.0.2:7472,10.78.0.3:7472

for run; do
    case $run$RDMA_VM_NODE in
    faulty0) "$switch" loss 2 5 ;;
    faulty1) "$switch" dead 0 && mv /dev/infiniband/uverbs3 /dev/ ;;
    faulty2) "$switch" small-mtu 1 ;;
    esac

    barrier
    case $run$RDMA_VM_NODE in
    faulty0) fabric $agents,10.78.0.3:7473 ;;
    sound0) fabric $agents ;;
    esac
    barrier

    [ "$run" = sound ] || "$switch" mend
    [ ! -e /dev/uverbs3 ] || mv /dev/uverbs3 /dev/infiniband/
done
