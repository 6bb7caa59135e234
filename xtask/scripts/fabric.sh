#!/bin/bash
# xtask/scripts/fabric.sh UCRPC [CASE...]: checks `ucrpc fabric` over TCP, between hosts that are namespaces. It needs root and jq.
#   sound    three hosts that share only the cluster key pass
#   faults   one slow and one cut host among 64 are found within two minutes
#   mpirun   it runs under Open MPI (openmpi-bin)
#   srun     it runs under Slurm (slurmctld, slurmd, slurm-client, munge)
# FABRIC_REPORTS names a folder that keeps the reports.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
ucrpc=$(realpath "$1")
shift

# Each case is the first process of its own namespaces, so that its processes, links and mounts end with it.
if [ $$ != 1 ]; then
    [ $# -gt 0 ] || set -- faults mpirun srun
    for case; do
        unshare --net --pid --kill-child --mount-proc bash "$0" "$ucrpc" "$case"
        echo "fabric: $case: ok"
    done
    exit
fi

mount -t tmpfs tmpfs /run
report=${FABRIC_REPORTS:-/run}/$1
fabric=("$ucrpc" fabric --allow-tcp --threads 1 --size 256k --json --html "$report.html")
export UCRPC_KEY_FILE=/run/key UCX_NET_DEVICES=eth0
(umask 077 && od -An -N32 -tx1 /dev/urandom | tr -d ' \n' >$UCRPC_KEY_FILE)

# As ssh does, this runs a command line on a host.
cat >/run/on <<'END'
#!/bin/sh
host=$1
shift
exec nsenter --net="/run/netns/$host" unshare --uts sh -c "hostname $host; $*"
END
chmod +x /run/on

hosts() { # COUNT
    local n
    printf '127.0.0.1 localhost\n10.90.0.254 %s\n' "$(hostname)" >/run/hosts
    mount --bind /run/hosts /etc/hosts
    ip -batch - <<<$'link set lo up\nlink add switch up type bridge\naddr add 10.90.0.254/24 dev switch'

    for ((n = 1; n <= $1; n++)); do
        echo "10.90.0.$n node$n" >>/run/hosts
        ip netns add node$n
        ip link add port$n up master switch type veth peer name eth0 netns node$n
        printf 'link set lo up\nlink set eth0 up\naddr add 10.90.0.%s/24 dev eth0\n' $n | ip -n node$n -batch -
    done
}

expect() { # JQ_CONDITION
    jq -r '(.findings[] | "\(.host) \(.peer // ""): \(.what)"), "\(.hosts | length) hosts in \(.seconds) s"' "$report.json"
    [ "$(jq "$1" "$report.json")" = true ] || { echo "fabric: FAILED: $1"; exit 1; }
}
three_sound_hosts='.findings == [] and [.hosts[].name] == ["node1", "node2", "node3"] and all(.rails[0].ports[]; .figures.gbit_s > 0)'

agents() { # COUNT
    local n
    hosts "$1"
    for ((n = 1; n <= $1; n++)); do
        read -r _ < <(/run/on "node$n" "exec '$ucrpc' fabric --agent")
        echo "node$n:7472" >>/run/agents
    done
}

case_sound() {
    agents 3
    "${fabric[@]}" file:///run/agents --slow-factor inf --time 50ms --timeout 60 >"$report.json" || [ $? = 6 ]
    expect "$three_sound_hosts"
}

case_faults() {
    agents 64
    tc qdisc add dev port17 root tbf rate 3mbit burst 32k limit 8m
    # The coordinator still reaches this host, so only the trials can find it.
    ip -n node42 route add blackhole 10.90.0.0/25

    "${fabric[@]}" file:///run/agents --timeout 10 >"$report.json" || [ $? = 6 ]
    expect '.seconds < 120 and [.findings[] | [.host, .cause]] == [["node42", "unreachable"], ["node17", "slow"]]'
}

case_mpirun() {
    hosts 3
    mpirun --allow-run-as-root --mca plm_rsh_agent /run/on -H node1,node2,node3 --bind-to none \
        "${fabric[@]}" --slow-factor inf --first node1 >"$report.json"
    expect "$three_sound_hosts"

    mpirun --allow-run-as-root --oversubscribe -n 3 "${fabric[@]}" --slow-factor inf >"$report.json"
    expect '.findings == [] and (.hosts | length) == 3'
}

case_srun() {
    hosts 3
    mkdir /run/munge /run/slurm
    mungekey --keyfile /run/munge/key
    munged --force --key-file /run/munge/key --log-file /run/munge/log --seed-file /run/munge/seed

    export SLURM_CONF=/run/slurm/conf
    cat >$SLURM_CONF <<END
ClusterName=test
SlurmctldHost=$(hostname -s)(10.90.0.254)
ProctrackType=proctrack/pgid
StateSaveLocation=/run/slurm
SlurmdSpoolDir=/run/slurm/%n
SlurmdPidFile=/run/slurm/%n.pid
NodeName=node[1-3]
PartitionName=all Nodes=ALL Default=YES
END
    slurmctld -D >>/run/slurm/log 2>&1 &
    for n in 1 2 3; do /run/on node$n slurmd -D >>/run/slurm/log 2>&1 & done

    timeout 120 srun -N 3 "${fabric[@]}" --slow-factor inf >"$report.json" || { tail -n 30 /run/slurm/log; exit 1; }
    expect "$three_sound_hosts"
}

"case_$1"
