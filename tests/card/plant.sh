#!/bin/sh
# plant.sh FOLDER CARDS: writes the sysfs and the device files of a host with so many InfiniBand cards, called sim0, sim1 and so on.
# A process with CARD_HOST=FOLDER sees them. A test may change the files afterwards.
set -eu

# With CARD_MODEL=connectx, a card belongs to a PCI function with the ids and the driver of a ConnectX-7.
plant_connectx() { # FOLDER NUMBER
    pci=devices/pci0000:00/0000:$(($2 + 17)):00.0
    mkdir -p "$1/sys/$pci/infiniband/sim$2" "$1/sys/class/infiniband" "$1/sys/bus/pci/drivers/mlx5_core" "$1/sys/bus/pci/devices"
    ln -s "../../../$pci" "$1/sys/bus/pci/devices"
    ln -s "../../$pci/infiniband/sim$2" "$1/sys/class/infiniband"
    ln -s "../../../${pci##*/}" "$1/sys/$pci/infiniband/sim$2/device"
    ln -s ../../../bus/pci/drivers/mlx5_core "$1/sys/$pci/driver"
    echo 0x15b3 >"$1/sys/$pci/vendor"
    echo 0x1021 >"$1/sys/$pci/device"
}

mkdir -p "$1/dev/infiniband"
for number in $(seq 0 $(($2 - 1))); do
    if [ "${CARD_MODEL:-}" = connectx ]; then plant_connectx "$1" "$number"; fi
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
