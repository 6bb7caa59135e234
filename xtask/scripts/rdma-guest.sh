#!/bin/bash
# xtask/scripts/rdma-guest.sh FOLDER: the checks over RDMA, inside a guest of xtask/scripts/rdma-vm.sh; FOLDER has the test programs.
# Prints what the devices counted for each suite, and ends with a check of the checks: broken verbs must make them fail.
# shellcheck disable=SC2317 # `suite` calls the functions that it gets as arguments
set -u
folder=$1
export UCRPC_TEST_RDMA=1
# The short form runs under a finite limit of locked memory, which CAP_IPC_LOCK would lift. The two guests have none.
if [ -n "${UCRPC_RDMA_SHORT:-}" ] && [ "$(ulimit -l)" = unlimited ]; then
    ulimit -S -l $((512 * 1024))
    exec setpriv --bounding-set=-ipc_lock bash "$0" "$@"
fi
bad=0
# What the links under the devices have sent. It stays when a device is made anew, and nothing but RDMA goes over them.
carried() { local sum=0 d; for d in eth0 eth1; do sum=$((sum + $(cat /sys/class/net/$d/statistics/tx_packets))); done; echo $sum; }

# Adds a counter of all devices, times FACTOR, to a variable. It starts no process, which is slow under emulation.
add_counter() { # VARIABLE COUNTER FACTOR
    local file value
    for file in /sys/class/infiniband/rxe[01]/ports/1/hw_counters/"$2"; do
        read -r value 2>/dev/null <"$file" || value=0
        printf -v "$1" %d $((${!1} + $3 * value))
    done
}

suite() { # NAME PROGRAM ARGUMENT...
    local name="$1${UCRPC_UCX_LIBRARY:+ with $UCRPC_UCX_LIBRARY}" sent=0 sends=0 before=$SECONDS result=ok
    shift
    add_counter sent sent_pkts -1
    add_counter sends rdma_sends -1
    "$@" || result=FAILED bad=1
    add_counter sent sent_pkts 1
    add_counter sends rdma_sends 1

    echo "rdma: $name: $result in $((SECONDS - before)) s; the devices sent $sent packets for $sends sends"
    # A suite that passes without the device has tested something else.
    if [ "$sent" -le 0 ]; then echo "rdma: $name: FAILED: no packet went over RDMA"; bad=1; fi
}

# Bursts between two sleeping workers, with each ritual of falling asleep. The one that we use loses no wake-up.
rally() { # UCX_TLS RITUAL
    local out seconds=${UCRPC_RALLY_SECONDS:-8}
    out=$(UCX_TLS=$1 UCX_NET_DEVICES=rxe0:1 UCX_KEEPALIVE_INTERVAL=60s UCRPC_TEST_UCX_SCENARIO=rally UCRPC_RITUAL=$2 \
        UCRPC_RALLY_SECONDS=$seconds timeout $((seconds + 90)) \
        "$folder/transport" --exact ucx::tests::child --ignored --nocapture --test-threads=1 2>&1) || { echo "$out"; return 1; }
    echo "rdma: wake-ups over $1, ritual $2: $(echo "$out" | grep '^SLEEPS')"
    [ "$2" = bare ] || echo "$out" | grep -q 'LOST 0$'
}

# Endpoints that are given up while UCX's own thread answers the peer: 1.13.1 aborts on a close that does not wait for that.
closing() { # UCX_TLS
    local out
    out=$(UCX_TLS=$1 UCX_NET_DEVICES=rxe0:1 UCRPC_TEST_UCX_SCENARIO=unproven timeout 100 \
        "$folder/transport" --exact ucx::tests::child --ignored --nocapture --test-threads=1 2>&1) || { echo "$out"; return 1; }
    echo "$out" | grep -q 'scenario passed: unproven'
}

# All of the contract.
part=''
# Left out of RPC under emulation: what measures timers (deadlines, hedging, budgets) and what repeats another case by another interface.
rpc_part='payloads_attachments_and_metadata_come_back messages_of_every_size_arrive failures_reach_their_callers_and_harm_no_other_call
    interceptors_run_in_order_and_a_refusal_fails_one_call credentials_are_checked_once_for_each_connection
    attachments_arrive_in_the_callers_own_memory everything_sent_with_a_message_arrives handlers_know_the_deadline_and_nested_calls_inherit_it
    handlers_end_when_their_client_is_gone dropping_a_call_drops_its_handler calls_fail_when_their_server_is_gone
    calls_above_a_limit_are_refused a_graceful_shutdown_lets_running_calls_end calls_that_outlast_the_grace_period_fail
    no_call_is_lost_when_a_busy_server_stops messages_go_both_ways a_slow_reader_holds_up_only_its_writer
    a_channel_reconnects_when_its_server_is_back only_the_chosen_failures_are_retried random_faults_lose_and_leak_nothing
    small_calls_share_sends'
[ "${RDMA_VM_ACCEL:-}" != kvm ] && [ -z "${UCRPC_RDMA_ALL:-}" ] || rpc_part=''

# The short way: what shows that the path is there, used and checked.
short_contract='frames_come_back_unchanged large_bodies_go_by_rdma_read small_bodies_go_by_send
    the_application_can_decide_about_bodies_later an_abort_ends_every_frame_once only_the_same_tls_session_leaves_tcp
    queued_small_frames_share_messages'
short_rpc='payloads_attachments_and_metadata_come_back messages_of_every_size_arrive dropping_a_call_drops_its_handler messages_go_both_ways'
# CI leaves UD to the suites `close` and `packets`, and most cases to the simulated card.
also_ud=yes
if [ -n "${UCRPC_RDMA_SHORT:-}" ]; then
    part='large_bodies_go_by_rdma_read an_abort_ends_every_frame_once'
    rpc_part=messages_of_every_size_arrive
    also_ud=''
fi

[ -z "${UCRPC_RDMA_CASES:-}" ] || part=$UCRPC_RDMA_CASES rpc_part=$UCRPC_RDMA_CASES

cases() { # PROGRAM BACKEND CASE...
    local case status=0 program=$1 backend=$2
    shift 2
    if [ $# = 0 ] && [ "${RDMA_VM_ACCEL:-}" = kvm ]; then "$folder/$program" "$backend/"; return; fi
    # Under emulation one at a time, and each is told.
    # shellcheck disable=SC2046
    [ $# != 0 ] || set -- $("$folder/$program" --list | sed -n "s|^$backend/\(.*\): test$|\1|p")
    for case; do
        UCRPC_TIMES=1 "$folder/$program" --nocapture --exact "$backend/$case" >/run/case 2>&1
        grep -q ' 1 passed' /run/case || { status=1; cat /run/case; }
        grep -E '^ +[0-9.]+ s  |[0-9]+ sends for ' /run/case
    done
    return "$status"
}

# Memory that can't be registered, and limits on locked memory, which CAP_IPC_LOCK would lift. The cases read the devices' counters,
# so they run one at a time.
registration() {
    local case all status=0 short=two_regions_exchange_attachments_without_a_copy
    all=$("$folder/ordinary" --list | sed -n 's|^verbs/\(.*\): test$|\1|p')
    [ -z "${UCRPC_RDMA_SHORT:-}" ] || all=$short
    for case in ${UCRPC_RDMA_CASES:-$all}; do
        UCRPC_TIMES=1 UCX_NET_DEVICES=rxe0:1 UCX_RC_VERBS_TIMEOUT=1s UCX_UD_VERBS_TIMEOUT=30s \
            setpriv --bounding-set=-ipc_lock "$folder/ordinary" --exact "verbs/$case" >/run/case 2>&1
        if grep -q ' 1 passed' /run/case; then grep -oE ' +[0-9.]+ s  .*' /run/case; else status=1; cat /run/case; fi
    done
    return "$status"
}

processes() { # ARGUMENT...
    "$folder/two_process" --nocapture "$@" | tee /run/case
    grep -q 'result: ok. [1-9]' /run/case
}

# The doctor passes a machine with two cards, of which the user has chosen one.
doctor() {
    UCX_NET_DEVICES=rxe0:1 "$folder/ucrpc" doctor --quick >/run/case 2>&1 && ! grep -q UCX_TCP_ /run/case && return
    cat /run/case
    return 1
}

case ${UCRPC_RDMA_SUITES:-all} in
all)
    suites="wake close contract rpc remapped registration packets ports doctor tonic bytes faults red"
    [ -z "${UCRPC_RDMA_SHORT:-}" ] || suites="close contract rpc remapped registration packets red ports" ;;
*) suites=$UCRPC_RDMA_SUITES ;;
esac

run_suite() {
    case $1 in
    wake)
        for tls in rc ud_verbs; do
            for ritual in bare twice; do suite "sleep over $tls" rally $tls $ritual; done
        done ;;
    close) suite 'closing over ud_verbs' closing ud_verbs ;;
    contract)
        for backend in ${UCRPC_RDMA_BACKENDS:-ucx-rc ${also_ud:+ucx-ud}}; do
            # shellcheck disable=SC2086
            suite "${part:+part of }the contract over $backend" cases contract "$backend" $part
        done ;;
    rpc)
        for backend in ${UCRPC_RDMA_BACKENDS:-ucx-rc ${also_ud:+ucx-ud}}; do
            # shellcheck disable=SC2086
            suite "${rpc_part:+part of }rpc over $backend" cases rpc "$backend" $rpc_part
        done ;;
    remapped)
        UCX_RC_VERBS_TIMEOUT=2s UCX_UD_VERBS_TIMEOUT=60s suite 'memory that is mapped again' cases contract ucx-rc \
            memory_may_be_unmapped_by_a_system_call a_second_ucx_may_take_the_memory_hooks ;;
    registration) suite registration registration ;;
    packets)
        # Only UD is limited by the size of a packet, but a UCX that checks parameters applies that limit to RC as well.
        suite 'heads that fill a packet' processes "verbs/heads/${UCRPC_RDMA_SHORT:+ucx-ud}" ;;
    ports) suite 'ports that come and go' processes ${UCRPC_RDMA_SHORT:+--exact} "verbs/ports/${UCRPC_RDMA_SHORT:+late}" ;;
    doctor) if doctor; then echo 'rdma: the doctor: ok'; else echo 'rdma: the doctor: FAILED'; bad=1; fi ;;
    tonic)
        for tls in rc ud; do
            suite "tonic over $tls" env UCX_TLS="$tls" UCX_NET_DEVICES=rxe0:1 "$folder/tonic" --exact with_tonic::over_the_lanes_of_ucx_tls --ignored
        done ;;
    bytes)
        # Each run starts UCX anew. With its usual number of buffers, that outlasts a handshake on a busy host.
        suite 'byte streams over rc' env UCX_TLS=rc UCX_NET_DEVICES=rxe0:1 UCX_{IB,RC_VERBS,UD_VERBS}_RX_QUEUE_LEN=128 \
            UCX_IB_RX_BUFS_GROW=192 UCX_IB_TX_BUFS_GROW=64 UCX_RC_VERBS_TIMEOUT=1s UCX_UD_VERBS_TIMEOUT=20s \
            "$folder/bytes" --test-threads=1 ;;
    faults)
        # These make devices anew, whose counters begin at zero.
        before=$SECONDS sent=$(carried)
        "$folder/two_process" --skip verbs/heads/ --skip verbs/ports/ "${UCRPC_RDMA_FILTER:-verbs/}" || bad=1
        sent=$(($(carried) - sent))
        echo "rdma: faults of the RDMA path: $([ $bad = 0 ] && echo ok || echo FAILED, here or before) in $((SECONDS - before)) s; the links carried $sent packets"
        # Neighbours and multicast alone are a few dozen.
        if [ "$sent" -lt 500 ]; then echo "rdma: faults of the RDMA path: FAILED: hardly a packet went over RDMA"; bad=1; fi ;;
    red)
        # Broken on purpose: each of these must fail.
        red() { # WHAT COMMAND...
            local what=$1
            shift
            if timeout 100 "$@" >/run/red.log 2>&1; then
                echo "rdma: $what: FAILED: the checks pass all the same"
                bad=1
            else
                echo "rdma: $what: the checks fail, as they must: $(grep -m1 -oE 'ucx not available.*|unreachable.*|panicked.*' /run/red.log | cut -c1-150)"
            fi
        }
        red 'wrong GID' env UCX_IB_GID_INDEX=9 "$folder/contract" --exact ucx-rc/small_bodies_go_by_send
        rdma link delete rxe0
        red 'no device, rc' "$folder/contract" --exact ucx-rc/small_bodies_go_by_send
        red 'no device, ud' "$folder/contract" --exact ucx-ud/small_bodies_go_by_send
        rdma link add rxe0 type rxe netdev eth0
        suite 'the device is back' "$folder/contract" --exact ucx-rc/small_bodies_go_by_send ;;
    nodes | rails) ;; # In two guests: xtask/scripts/rdma-nodes.sh.
    *) echo "rdma: FAILED: no suite $1"; bad=1 ;;
    esac
}

for name in $suites; do
    run_suite "$name"
    # The other suites test our own code, or work around faults of the system's UCX.
    case $name in contract | rpc | remapped | registration | packets | ports | doctor) ;; *) continue ;; esac
    # In CI, the newest UCX also runs on the simulated card, but that has no small packets.
    [ -z "${UCRPC_RDMA_SHORT:-}" ] || [ "$name" = packets ] || continue
    for library in ${UCRPC_RDMA_UCX:-}; do
        # The long forms of contract and rpc take the most time, so other versions get their short ones.
        UCRPC_UCX_LIBRARY=$library part=${UCRPC_RDMA_CASES:-$short_contract} rpc_part=${UCRPC_RDMA_CASES:-$short_rpc} run_suite "$name"
    done
done
exit $bad
