#!/bin/bash
# xtask/scripts/raft-backups.sh: runs the manual's recipe for backups to S3, with its restore and its lazy clone. rclone also plays the
# S3 server. It needs root, and the ucblk that `cargo test --no-run` builds in raft/.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")

# The programs get neither the user's variables and home folder, nor any network but a loopback interface of their own. So they find
# no real credentials. All processes and mounts end with the script.
if [ "${1:-}" != --inside ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    env -i HOME="$work" PATH="${CARGO_TARGET_DIR:-$root/raft/target}/debug:$root/target/tools/rclone/bin:$PATH:/usr/sbin" \
        timeout -s KILL 600 unshare --net --pid --mount-proc --kill-child bash "$0" --inside
    exit
fi

mount -t tmpfs tmpfs "$HOME"
cd "$HOME"
trap '[ $? = 0 ] || tail -n 20 ./*.log' EXIT
ip link set lo up
export UCBLK_NODES=tcp://127.0.0.1:7401,tcp://127.0.0.1:7402,tcp://127.0.0.1:7403
export UCBLK_TOKEN_FILE=$PWD/data/client.token
export RCLONE_CONFIG=$PWD/rclone.conf AWS_EC2_METADATA_DISABLED=true
cat >rclone.conf <<'CONFIG'
[s3]
type = s3
provider = Rclone
endpoint = http://127.0.0.1:9000
env_auth = false
access_key_id = dummy
secret_access_key = dummydummy
CONFIG

fail() {
    echo "raft-backups: $*" >&2
    exit 1
}

# Runs the Nth block of code in the manual's section, after sed has applied the script to it.
recipe() { # N [SCRIPT]
    local commands
    commands=$(awk -v wanted="$1" '/^## / { inside = /S3/ } inside && /^```/ { fences++; next } inside && fences == 2 * wanted - 1' \
        "$root/docs/raft.md" | sed "${2:-}")
    [ -n "$commands" ] || fail "the manual has no block $1"
    bash -exc "$commands" >>"recipe$1.log" 2>&1
}

eventually() {
    local end=$((SECONDS + 120))
    until "$@" >wait.log 2>&1; do
        ((SECONDS < end)) || fail "\`$*\` never succeeded"
        sleep 0.2
    done
}

# Makes the same changes to an exported volume and to the file `expected`.
change() { # FORMAT VOLUME ARGUMENT...
    qemu-io -f "$1" "${@:3}" "nbd+unix:///$2?socket=$2.sock" >change.log
    qemu-io -f raw -t unsafe "${@:3}" expected >change.log
}

stored_kib() {
    du -sk --apparent-size server | cut -f1
}

served_kib() {
    awk '/^wchar/ { print int($2 / 1024) }' "/proc/$server/io"
}

mkdir -p server/bucket
rclone serve s3 --addr 127.0.0.1:9000 --auth-key dummy,dummydummy server 2>server.log &
server=$!
ucblk cluster --dir data --election-timeout 1000 >cluster.log 2>&1 &
head -c 16M /dev/urandom >expected
truncate -s 256M expected
eventually ucblk status
ucblk create demo --from-file expected --raw >create.log
ucblk nbd demo >export.log 2>&1 &
eventually grep -q nbd+unix export.log
eventually rclone lsd s3:
recipe 1

# Each write falls into another of qcow2's tables, which is the worst case.
writes=()
for i in {1..100}; do writes+=(-c "write -P $i $((i * 2500))k 4k"); done
change raw demo "${writes[@]}"
before=$(stored_kib)
recipe 2
added=$(($(stored_kib) - before))
((added <= 2048)) || fail "100 writes of 4 KiB have added $added KiB"

# A third backup has a hole where both others have data.
change raw demo -c 'write -z -u 2M 1M' -c 'write -P 200 5000k 512'
next_day='s/tuesday/wednesday/g; s/monday/tuesday/g'
recipe 2 "$next_day"
rm wednesday.img

recipe 3 "$next_day"
ucblk snapshot restored found >snapshot.log
cmp expected found
rm -r chain

before=$(served_kib)
recipe 4 "$next_day" &
eventually grep -q 'is at nbd+unix' recipe4.log
change qcow2 clone -c 'read -P 3 7500k 4k' -c 'write -P 201 10M 4k'
fetched=$(($(served_kib) - before))
((fetched < 8192)) || fail "the clone has fetched $fetched KiB for its first requests"

recipe 5
kill $server
qemu-img compare -q -f raw -F qcow2 expected 'nbd+unix:///clone?socket=clone.sock' || fail 'the clone differs'
echo "100 writes have added $added KiB, a clone has begun with $fetched KiB, and it and the restored volume are identical"
