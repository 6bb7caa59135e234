#!/bin/bash
# xtask/scripts/rdma.sh: builds the tests and runs them over RDMA in guests with Soft-RoCE, in one and between two; `cargo xtask test --rdma` runs it.
# UCRPC_RDMA_ALL=1: all of RPC also under emulation.
# UCRPC_RDMA_SUITES="wake close contract rpc remapped registration packets ports doctor tonic bytes faults red nodes rails": only these.
# UCRPC_RDMA_BACKENDS=ucx-ud: contract and rpc only over this. UCRPC_RDMA_CASES="frames_come_back_unchanged": of these suites only these cases.
# UCRPC_RDMA_UCX="/opt/a/lib /opt/b/lib": the builds of UCX to test next to the system's. The default is conda-forge's 1.22, and in the
#   long form also its 1.16. micromamba installs them below target/tools.
# UCRPC_RDMA_MTU=4200: the MTU of the single guest, instead of Ethernet's default.
# UCRPC_RDMA_LIMIT=SECONDS: for all that runs in one guest.
# UCRPC_RDMA_SHORT=1, as in `cargo xtask test --ci`: a few cases of each suite, and the check of the checks.
#
# What the suites check. The short form leaves out doctor, faults, rails, wake, tonic and bytes.
# - contract, rpc: The cases of every other transport pass over RC and UD, and large bodies travel as RDMA reads. Under emulation, rpc runs
#   only a selection of cases that do not measure time, unless you set UCRPC_RDMA_ALL=1.
# - remapped: The right bytes arrive when new memory appears at an old address, after a plain munmap system call and with a second UCX in
#   the process.
# - registration: Each kind of memory arrives at six sizes, and calls succeed under memlock limits from 8 MiB to 1 GiB.
# - packets: A frame arrives even if its head just fits into one packet, or is just too long for that.
# - ports: A port that comes up late is used. In the long form, a channel moves to it within 35 s, a third card goes down and up, and a
#   channel avoids a path that drops full packets.
# - doctor: ucrpc doctor reports no error on a machine that has two cards, when UCX_NET_DEVICES names only one.
# - faults: ucrpc handles a path that is cut, lossy or slow, a killed peer, a link that is down, a removed device, a peer in a container,
#   and each reason to fall back to TCP.
# - nodes: Between two guests, auto:// chooses RDMA and the tool works. ucrpc notices a pulled cable, and a host that loses power.
# - rails: The README's store runs between two guests with up to eight rails. No call fails because of a path that was broken before, and
#   one fails if a rail dies later. It covers routes, ARP, a moved GID, the budget of workers, and ten seeded fabrics for each UCX.
# - wake: A sleeping UCX worker misses no wake-up. xtask/scripts/soak-rdma.sh [SECONDS] runs this for longer.
# - close: An endpoint can be closed before its handshake has finished.
# - tonic: A tonic client and server work over ucrpc-net.
# - bytes: No data is lost when a program over ucrpc-net exits or closes right after writing.
# - red: The tests themselves can fail: with a wrong GID, or without a device, a contract case must not pass.
set -euo pipefail
cd "$(dirname "$0")/../.."
share=$(mktemp -d)
trap 'rm -rf "$share"' EXIT
mkdir "$share/bin"
if [ -z "${UCRPC_RDMA_UCX+set}" ]; then
    export UCRPC_RDMA_UCX=''
    for version in $([ -n "${UCRPC_RDMA_SHORT:-}" ] || echo 1.16) 1.22; do
        prefix=$PWD/target/tools/ucx-$version
        if [ ! -e "$prefix/lib/libucp.so.0" ]; then
            command -v micromamba >/dev/null || { echo "rdma: install micromamba for UCX $version, or set UCRPC_RDMA_UCX" >&2; exit 1; }
            micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "ucx=$version"
        fi
        UCRPC_RDMA_UCX="$UCRPC_RDMA_UCX $prefix/lib"
    done
fi
# Built here: the guest is slow. They are copied because a later build may remove them.
# All at once, and with the features of `cargo test --workspace`, so that little is built twice.
cargo test --workspace --lib --test contract --test rpc --test ordinary --test two_process --test call --test exit --test net --no-run 2>&1 | tee "$share/log"
for name in contract rpc ordinary two_process; do
    file=$(sed -n "s/.*Executable tests\/$name\/main.rs (\(.*\))/\1/p" "$share/log" | tail -n 1)
    cp "$file" "$share/bin/$name"
done
cp "$(sed -n 's/.*Executable unittests src\/lib.rs (\(.*ucrpc_transport-.*\))/\1/p' "$share/log" | tail -n 1)" "$share/bin/transport"
cp "$(sed -n 's/.*Executable tests\/exit.rs (\(.*\))/\1/p' "$share/log" | tail -n 1)" "$share/bin/bytes"
# `call` is a test of the tool, which is built with it.
cp "$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')/debug/ucrpc" "$share/bin/"
cp "$(sed -n 's/.*Executable tests\/net\/main.rs (\(.*\))/\1/p' "$share/log" | tail -n 1)" "$share/bin/tonic"
limit=${UCRPC_RDMA_LIMIT:-$([ -z "${UCRPC_RDMA_ALL:-}" ] && echo 4200 || echo 7200)}
[[ ${UCRPC_RDMA_SUITES:-} =~ ^(nodes|rails| )+$ ]] || xtask/scripts/rdma-vm.sh --mem 2048 --mtu "${UCRPC_RDMA_MTU:-1500}" --timeout "$limit" \
    -- bash "$PWD/xtask/scripts/rdma-guest.sh" "$share/bin"
case " ${UCRPC_RDMA_SUITES:-all}${UCRPC_RDMA_SHORT:+ short} " in " all " | *" rails "*)
    xtask/scripts/rdma-vm.sh --nodes 2 --mem 3072 --timeout "$limit" -- bash "$PWD/xtask/scripts/rdma-nodes.sh" "$share/bin" rails | sed -u 's/^\[1\] //' ;;
esac
case " ${UCRPC_RDMA_SUITES:-all} " in " all " | *" nodes "*) ;; *) exit 0 ;; esac
xtask/scripts/rdma-vm.sh --nodes 2 --may-crash 0 --mem 1024 --timeout 900 -- bash "$PWD/xtask/scripts/rdma-nodes.sh" "$share/bin" | sed -u 's/^\[1\] //'
