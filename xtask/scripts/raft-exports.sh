#!/bin/bash
# xtask/scripts/raft-exports.sh: runs the manual's recipes for iSCSI and vhost-user-blk. An initiator and a guest write and verify data
# while leaders are killed. It needs root, and the ucblk that `cargo test --no-run` builds in raft/.
set -euo pipefail

# The nodes and tgtd get a loopback interface of their own, and all processes and mounts end with the script.
if [ "${1:-}" != --inside ]; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    timeout -s KILL 900 unshare --net --pid --mount-proc --kill-child bash "$0" --inside "$work"
    exit
fi

root=$(realpath "$(dirname "$0")/../..")
PATH=${CARGO_TARGET_DIR:-$root/raft/target}/debug:$PATH:/usr/sbin
cd "$2"
trap '[ $? = 0 ] || tail -n 20 ./*.log' EXIT
ip link set lo up
export TGT_IPC_SOCKET=$PWD/tgtd UCBLK_NODES=tcp://127.0.0.1:7401,tcp://127.0.0.1:7402,tcp://127.0.0.1:7403
nbd='nbd+unix:///demo?socket=demo.sock'
nodes=()

# Prints the Nth block of code in the manual's section.
recipe() { # N
    awk -v wanted="$1" '/^## / { inside = /iSCSI/ } inside && /^```/ { fences++; next } inside && fences == 2 * wanted - 1' "$root/docs/raft.md"
}

eventually() {
    local end=$((SECONDS + 120))
    until "$@" >wait.log 2>&1; do
        ((SECONDS < end)) || { echo "raft-exports: \`$*\` never succeeded" >&2; return 1; }
        sleep 0.2
    done
}

start() { # NODE
    ucblk serve --dir "node$1" --listen "tcp://127.0.0.1:740$1" --node-token-file token --election-timeout 500 2>>"node$1.log" &
    nodes[$1]=$!
}

find_leader() {
    ucblk status >status.log || return
    leader=$(awk '$3 == "leader" { print substr($2, length($2)) }' status.log)
}

is_longer() { # FILE BYTES
    (($(stat -c %s "$1") > $2))
}

# Kills two leaders. The client, which adds a byte to the file for each verified round, must go on without each.
kill_leaders() { # FILE
    for _ in 1 2; do
        eventually is_longer "$1" 0
        eventually find_leader
        kill -KILL "${nodes[leader]}"
        wait "${nodes[leader]}" 2>/dev/null || :
        eventually is_longer "$1" $(($(stat -c %s "$1") + 1))
        start "$leader"
    done
}

(umask 077; echo 'the token of the nodes' >token; echo 'the token of the clients' >client.token)
export UCBLK_TOKEN_FILE=$PWD/client.token
for node in 1 2 3; do start $node; done
eventually ucblk create demo 32M
ucblk nbd demo --socket demo.sock >export.log 2>&1 &
eventually grep -q nbd+unix export.log
bash -ec "$(recipe 1)" >daemon.log 2>&1 &
eventually test -s daemon.pid

tgtd --foreground --iscsi portal=127.0.0.1:3260 >tgtd.log 2>&1 &
eventually tgtadm --op show --mode system
bash -ec "$(recipe 3)"
(
    lun=iscsi://127.0.0.1/iqn.2026-01.org.example:demo/1
    until [ -e stop ]; do
        head -c 1M /dev/urandom >expected
        qemu-img convert -n -f raw -O raw expected $lun
        qemu-img dd -f raw -O raw bs=64k count=16 if=$lun of=found
        cmp expected found
        printf . >>rounds
    done
) &
initiator=$!
kill_leaders rounds
touch stop
wait $initiator
qemu-img compare -q -f raw -F raw expected "$nbd"
echo "the iSCSI initiator has verified $(stat -c %s rounds) rounds"

# The guest is a boot sector. It fills the 4 KiB at byte 4096 with the number of the round through the BIOS, and reads them back.
as --32 -o boot.o <<'GUEST'
        .code16
        xor %ax, %ax
        mov %ax, %ds
        mov %ax, %es
        xor %bp, %bp
        cld
round:  inc %bp
        mov %bp, %ax
        call fill
        mov $0x43, %ah          # write
        call disk
        xor %ax, %ax
        call fill
        mov $0x42, %ah          # read
        call disk
        mov %bp, %ax
        call buffer
        repe scasw
        jne fail
        out %al, $0xe9          # the debug console
        jmp round
buffer: mov $0x8000, %di
        mov $2048, %cx
        ret
fill:   call buffer
        rep stosw
        ret
disk:   mov $0, %al
        mov $packet, %si
        mov $0x80, %dl
        int $0x13
        jc fail
        ret
fail:   out %al, $0xf4          # ends QEMU
packet: .word 16, 8, 0x8000, 0  # its size, the sectors, the buffer
        .quad 8                 # the first sector
        .org 510
        .word 0xaa55
GUEST
ld -m elf_i386 -Ttext 0x7c00 -e 0x7c00 --oformat binary -o boot boot.o
qemu-img convert -n -f raw -O raw boot "$nbd"
bash -c "exec qemu-system-x86_64 -nodefaults -display none -debugcon file:console -device isa-debug-exit,iobase=0xf4 $(recipe 2)" &
guest=$!
kill_leaders console
kill $guest
wait $guest

eventually ucblk verify demo
ucblk snapshot demo saved >snapshot.log
rounds=$(stat -c %s console)
stored=$(od -An -tu2 -j 4096 -N 2 saved)
(((stored - rounds & 0xffff) <= 1))
echo "the guest has verified $rounds rounds over vhost-user-blk"
