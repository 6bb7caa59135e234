#!/bin/bash
# xtask/scripts/raft-guest.sh: cuts the power of a guest in which three nodes of ucblk are writing, and checks in a second guest that
# no answered write is lost. That guest then kills a leader whose nodes talk over verbs, and one below the kernel's own NBD client.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD
share=$(mktemp -d)
trap 'rm -rf "$share"' EXIT
program=$(cd raft && cargo test --no-run --message-format=json-render-diagnostics |
    sed -n 's|.*"executable":"\([^"]*/cluster-[^"/]*\)".*|\1|p')
[ -x "$program" ]
truncate -s 256M "$share/disk"
PATH=$PATH:/usr/sbin mkfs.ext4 -q "$share/disk"

# The loop device writes straight to the host's file. The guest's kernel writes nothing back by itself, so only what was synced survives.
cat >"$share/guest" <<GUEST
set -eu
cd "$share"
modprobe -a loop ext4 crc32c_generic
echo 0 >/proc/sys/vm/dirty_writeback_centisecs
mount -t ext4 -o loop,commit=600 disk /mnt
export UCX_TLS=rc UCX_NET_DEVICES=rxe0:1 UCX_RC_VERBS_TIMEOUT=1s UCX_UD_VERBS_TIMEOUT=20s UCX_IB_RX_BUFS_GROW=192 UCX_IB_TX_BUFS_GROW=64
export UCX_IB_RX_QUEUE_LEN=128 UCX_RC_VERBS_RX_QUEUE_LEN=128 UCX_UD_VERBS_RX_QUEUE_LEN=128
for part; do UCBLK_TEST_GUEST=\$part "$program"; done
GUEST
guest() { "$root/xtask/scripts/rdma-vm.sh" --mem 2048 --timeout 600 --share "$share" "$@"; }
guest --may-crash 0 -- sh "$share/guest" before-the-power-cut
guest -- sh "$share/guest" after-the-power-cut verbs kernel-client
