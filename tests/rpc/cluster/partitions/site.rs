//! Three members of etcd in a network namespace each, with DNS and a balancer. The isolated case's own namespace routes between them.

use std::collections::BTreeSet;

use rustix::process::Signal;
use serde_json::{Value, json};
use testkit::wait::Wait;

use crate::cluster::dns::Dnsmasq;
use crate::cluster::etcd::pair;
use crate::cluster::outside::{Daemon, add_root, as_root, insist, sh};
use crate::cluster::{MS, SECOND};

/// Each member has both for its clients, so that a firewall can cut off some clients and not others.
pub(super) const PORTS: [u16; 2] = [2379, 2381];

/// The virtual address of the balancer.
const VIRTUAL: &str = "10.9.9.9";

/// The ways to name the members.
#[derive(Debug, Clone, Copy)]
pub(super) enum Naming {
    /// Three names.
    Hosts,
    /// One name with three addresses, like a headless Service of Kubernetes.
    Records,
    /// One name with one virtual address, like a Service of Kubernetes.
    Balancer,
}

impl Naming {
    pub(super) fn hosts(self, port: u16) -> String {
        match self {
            Self::Hosts => format!("m0.test:{port},m1.test:{port},m2.test:{port}"),
            Self::Records => format!("store.test:{port}"),
            Self::Balancer => format!("balancer.test:{port}"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The member loses its peers, and keeps its clients.
    Partition(usize),
    /// The member is killed, and starts again when the fault ends.
    Crash(usize),
    /// All members are killed.
    Blackout,
    /// The packets of the clients that use this port are dropped.
    Firewall(u16),
    /// The balancer gives the member no new connections.
    Unready(usize),
    /// DNS does not answer.
    SilentDns,
    /// DNS knows no name.
    EmptyDns,
    /// A new user makes all tokens invalid. They also expire every few seconds.
    NewUser,
}

fn address(member: usize) -> String {
    format!("10.9.{member}.2")
}

fn hosts_file() -> String {
    let members = (0..3).map(|member| format!("{} m{member}.test store.test\n", address(member)));
    members.chain([format!("{VIRTUAL} balancer.test\n")]).collect()
}

pub(super) struct Site {
    members: [Option<Daemon>; 3],
    namespaces: [Daemon; 3],
    dns: Dnsmasq,
    faults: BTreeSet<Fault>,
    folder: tempfile::TempDir,
}

impl Site {
    /// Returns when etcd has a quorum and authentication.
    pub(super) fn new() -> Self {
        // A busy disk would stall etcd for longer than the leases last.
        sh("mount -t tmpfs tmpfs /dev/shm; echo 1 >/proc/sys/net/ipv4/ip_forward");
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        std::fs::write(folder.path().join("secret"), "signs the tokens").unwrap();

        let namespaces = [0, 1, 2].map(|at| {
            let namespace = Daemon::namespace();
            let (pid, there) = (namespace.id(), namespace.prefix());
            sh(&format!(
                "ip link add v{at} type veth peer name w netns {pid}; ip addr add 10.9.{at}.1/24 dev v{at}; ip link set v{at} up
                 {there} sh -ec 'ip link set lo up; ip addr add 10.9.{at}.2/24 dev w; ip link set w up
                                 ip route add default via 10.9.{at}.1'"
            ));
            namespace
        });
        sh(&format!("ip route add {VIRTUAL} dev v0"));

        let dns = Dnsmasq::with_hosts(&hosts_file());
        let mut site = Self { members: [None, None, None], namespaces, dns, faults: BTreeSet::new(), folder };
        site.apply();

        let hosts = [0, 1, 2].map(|member| format!("{}:{}", address(member), PORTS[0]));
        hosts.iter().for_each(|host| drop(insist(host, "POST /v3/kv/put", &pair("ready", "").to_string())));
        add_root(&hosts[0]);
        insist(&hosts[0], "POST /v3/auth/enable", "{}");
        site
    }

    pub(super) fn begin(&mut self, fault: Fault) {
        self.faults.insert(fault);
        match fault {
            Fault::SilentDns => self.dns.signal(Signal::STOP),
            Fault::EmptyDns => self.dns.set_hosts(""),
            Fault::NewUser => {
                // It fails while etcd has no quorum, and the schedule must go on meanwhile.
                let host = format!("{}:{}", address(self.healthy_member()), PORTS[0]);
                let user = json!({ "name": format!("user{}", fastrand::u64(..)), "password": "right" });
                std::thread::spawn(move || as_root(&host, "auth/user/add", &user));
            }
            _ => self.apply(),
        }
    }

    pub(super) fn end(&mut self, fault: Fault) {
        self.faults.remove(&fault);
        match fault {
            Fault::SilentDns => self.dns.signal(Signal::CONT),
            Fault::EmptyDns => self.dns.set_hosts(&hosts_file()),
            Fault::NewUser => {}
            _ => self.apply(),
        }
    }

    /// Makes the processes, the firewall and the balancer agree with the faults.
    fn apply(&mut self) {
        for member in 0..3 {
            if self.faults.contains(&Fault::Crash(member)) || self.faults.contains(&Fault::Blackout) {
                self.members[member] = None;
            } else if self.members[member].is_none() {
                self.members[member] = Some(self.start(member));
            }
        }

        let (mut of_peers, mut of_clients) = (String::new(), String::new());
        for fault in &self.faults {
            match *fault {
                Fault::Partition(member) => of_peers += &format!("iifname v{member} drop; oifname v{member} drop;"),
                Fault::Firewall(port) => of_clients += &format!("tcp sport {port} drop;"),
                _ => {}
            }
        }
        let ready: Vec<_> = (0..3).filter(|member| !self.faults.contains(&Fault::Unready(*member))).collect();
        let targets: Vec<_> =
            ready.iter().enumerate().map(|(at, member)| format!("{at}: {}", address(*member))).collect();
        let balance = format!("dnat to numgen inc mod {} map {{ {} }}", ready.len(), targets.join(", "));
        sh(&format!(
            "nft 'add table ip site; delete table ip site; table ip site {{
                 chain peers {{ type filter hook forward priority 0; {of_peers} }}
                 chain clients {{ type filter hook input priority 0; {of_clients} }}
                 chain balancer {{ type nat hook output priority -100; ip daddr {VIRTUAL} {balance}; }}
             }}'"
        ));
    }

    fn start(&self, member: usize) -> Daemon {
        let (there, folder) = (self.namespaces[member].prefix(), self.folder.path().display());
        let peer = |member| format!("http://{}:2380", address(member));
        let all = [0, 1, 2].map(|member| format!("m{member}={}", peer(member))).join(",");
        let (clients, peer) = (PORTS.map(|port| format!("http://{}:{port}", address(member))).join(","), peer(member));
        Daemon::start(&format!(
            "{there} etcd --name m{member} --data-dir {folder}/m{member} --initial-cluster {all} --pre-vote \
             --listen-client-urls {clients} --advertise-client-urls {clients} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
             --bcrypt-cost=4 --auth-token jwt,priv-key={folder}/secret,sign-method=HS256,ttl=5s"
        ))
    }

    fn healthy_member(&self) -> usize {
        let is_healthy = |at: &usize| self.faults.is_disjoint(&[Fault::Partition(*at), Fault::Crash(*at)].into());
        (0..3).find(is_healthy).unwrap()
    }

    /// The member with the most connections of clients.
    pub(super) fn busiest_member(&self) -> usize {
        const ESTABLISHED: &str = "01";
        let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
        let connections = |member: &usize| {
            let remote = PORTS.map(|port| format!("{:08X}:{port:04X}", u32::from_ne_bytes([10, 9, *member as u8, 2])));
            table.lines().filter(|line| remote.iter().any(|at| line.contains(&format!("{at} {ESTABLISHED} ")))).count()
        };
        (0..3).max_by_key(connections).unwrap()
    }

    /// Makes a request to a member that is neither cut off nor dead.
    pub(super) fn ask(&self, path: &str, message: &Value) -> Result<Value, String> {
        as_root(&format!("{}:{}", address(self.healthy_member()), PORTS[0]), path, message)
    }

    /// Repeats [`Self::ask`] until it succeeds.
    pub(super) fn insist(&self, path: &str, message: &Value) -> Value {
        Wait::up_to(60 * SECOND).every(200 * MS).blocking(path, || self.ask(path, message))
    }
}
