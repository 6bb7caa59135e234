#!/bin/sh
# plant.sh FOLDER CARDS: writes the sysfs and the device files of a host with so many InfiniBand cards, called sim0, sim1 and so on.
# A process with CARD_HOST=FOLDER sees them. A test may change the files afterwards.
set -eu
mkdir -p "$1/dev/infiniband"
for number in $(seq 0 $(($2 - 1))); do
    verbs=$1/sys/class/infiniband_verbs/uverbs$number
    port=$1/sys/class/infiniband/sim$number/ports/1
    mkdir -p "$verbs" "$port/gids"

    echo "sim$number" >"$verbs/ibdev"
    # UCX requires a character device, but never opens it.
    ln -s /dev/null "$1/dev/infiniband/uverbs$number"

    echo '4: ACTIVE' >"$port/state"
    echo '5: LinkUp' >"$port/phys_state"
    echo InfiniBand >"$port/link_layer"
    echo '400 Gb/sec (4X NDR)' >"$port/rate"
    printf '0x%x\n' $((number + 1)) >"$port/lid"
    printf 'fe80:0000:0000:0000:0000:0000:0000:%04x\n' $((number + 1)) >"$port/gids/0"
done
