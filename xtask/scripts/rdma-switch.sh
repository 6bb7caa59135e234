#!/bin/bash
# xtask/scripts/rdma-switch.sh COMMAND [, COMMAND]...: gives a guest of `rdma-vm.sh --nodes N` several rails and a faulty switch.
# Rail R is a VLAN on eth0. Node N has the interface rR on it, with the address 10.80.R.(N + 1)/24. TCP should use eth1.
#   wire COUNT         makes the rails 0 to COUNT - 1
#   cards RAIL...      replaces the RDMA devices: rxe0 is on the first of these rails, and so on. No process may have one open
#   dead RAIL          the switch drops RoCE's packets to this guest, and the port stays up
#   small-mtu RAIL     it drops those of more than 1,500 bytes
#   loss RAIL PERCENT  it drops some at random
#   mend               it drops none
set -eu
PATH=$PATH:/usr/sbin:/sbin
me=$((RDMA_VM_NODE + 1))

wire() {
    local rail host
    echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore
    echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad

    # Soft-RoCE refuses the interface of a VLAN, but accepts a macvlan on top of it.
    for ((rail = 0; rail < $1; rail++)); do
        echo "link add v$rail link eth0 up type vlan id $((10 + rail))"
        echo "link add r$rail link v$rail address 52:54:00:80:0$rail:0$me type macvlan"
        echo "addr add 10.80.$rail.$me/24 dev r$rail"
        echo "link set r$rail up"
        for ((host = 1; host <= RDMA_VM_NODES; host++)); do
            [ $host = $me ] || echo "neigh replace 10.80.$rail.$host lladdr 52:54:00:80:0$rail:0$host dev r$rail nud permanent"
        done
    done | ip -batch -
}

cards() {
    local number=0 device rail
    {
        for device in /sys/class/infiniband/*; do [ ! -e "$device" ] || echo "link delete ${device##*/}"; done
        for rail; do echo "link add rxe$((number++)) type rxe netdev r$rail"; done
    } | rdma -b -
}

# Packets are dropped where they arrive. If the sender's kernel refuses one, Soft-RoCE reports an error, and UCX aborts.
drop() { # RAIL MATCH
    nft "add table netdev switch
        add chain netdev switch r$1 { type filter hook ingress device r$1 priority 0; }
        add rule netdev switch r$1 udp dport 4791 $2 drop"
}

run() {
    case ${1:-} in
    wire | cards) "$@" ;;
    dead) drop "$2" '' ;;
    small-mtu) drop "$2" 'udp length > 1480' ;;
    loss) drop "$2" "numgen random mod 100 < $3" ;;
    mend) nft 'add table netdev switch; delete table netdev switch' ;;
    *) echo "rdma-switch: no command '${1:-}'" >&2; exit 2 ;;
    esac
}

words=()
for word in "$@" ','; do
    if [ "$word" = , ]; then
        run "${words[@]}"
        words=()
    else
        words+=("$word")
    fi
done
