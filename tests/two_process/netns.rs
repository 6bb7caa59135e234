//! Two network namespaces with a switch between them, for links that break.
//!
//! The switch is a bridge in a third namespace: taking it down drops every packet silently while both ends still see
//! their link, and taking a port of it down takes the link down. That needs root and `ip`, and no netfilter.

use std::{
    net::IpAddr,
    os::fd::AsFd,
    process::{Command, Output},
    sync::atomic::{AtomicU32, Ordering},
};

/// Names of our namespaces begin with this, then the process and a number.
const PREFIX: &str = "ucrpc-test-";

fn try_ip(args: &str) -> Output {
    Command::new("ip").args(args.split_whitespace()).output().expect("this test needs ip (package iproute2)")
}

fn ip(args: &str) {
    let output = try_ip(args);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "this test needs root and network namespaces: ip {args}: {text}");
}

/// Removes namespaces of test processes that have ended.
pub(crate) fn remove_leftovers() {
    let Ok(output) = Command::new("ip").args(["netns", "list"]).output() else { return };
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let Some(name) = line.split_whitespace().next().filter(|name| name.starts_with(PREFIX)) else { continue };
        let process = name[PREFIX.len()..].split('-').next().unwrap_or_default();
        if !std::path::Path::new("/proc").join(process).exists() {
            remove(name);
        }
    }
}

fn remove(name: &str) {
    // It does not matter if the namespace no longer exists.
    let _ = try_ip(&format!("netns del {name}"));
    let _ = std::fs::remove_dir_all(format!("/etc/netns/{name}"));
}

/// Runs `make` in a namespace. Its sockets stay there, whichever thread uses them.
pub(crate) fn within<T: Send>(namespace: &str, make: impl FnOnce() -> T + Send) -> T {
    let file = std::fs::File::open(format!("/run/netns/{namespace}")).expect("a namespace");
    let enter = || {
        rustix::thread::move_into_link_name_space(file.as_fd(), None).expect("this test needs root");
        make()
    };
    std::thread::scope(|scope| scope.spawn(enter).join().expect("no panic"))
}

/// Two hosts in namespaces of their own, with two networks between them: `eth0`, and `eth1`, which only UCX uses.
pub(crate) struct Net {
    name: String,
}

/// An end of the network.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Host {
    A,
    B,
}

impl Net {
    /// Builds the network.
    pub(crate) fn new() -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let name = format!("{PREFIX}{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let net = Self { name };
        let (a, b, switch) = (net.host(Host::A), net.host(Host::B), net.switch());
        for namespace in [&a, &b, &switch] {
            ip(&format!("netns add {namespace}"));
            ip(&format!("-n {namespace} link set lo up"));
        }
        for link in 0..2 {
            ip(&format!("-n {switch} link add br{link} type bridge"));
            for (port, namespace, number) in [("a", &a, 1), ("b", &b, 2)] {
                ip(&format!("-n {switch} link add {port}{link} type veth peer name eth{link} netns {namespace}"));
                ip(&format!("-n {switch} link set {port}{link} master br{link} up"));
                ip(&format!("-n {namespace} addr add 10.77.{link}.{number}/24 dev eth{link}"));
                ip(&format!("-n {namespace} addr add fd77:{link}::{number}/64 dev eth{link} nodad"));
                ip(&format!("-n {namespace} addr add fe80::{number}/64 dev eth{link} nodad"));
                ip(&format!("-n {namespace} link set eth{link} up"));
            }
            ip(&format!("-n {switch} link set br{link} up"));
        }
        net
    }

    /// The namespace of a host.
    pub(crate) fn host(&self, host: Host) -> String {
        format!("{}-{}", self.name, if host == Host::A { "a" } else { "b" })
    }

    fn switch(&self) -> String {
        format!("{}-s", self.name)
    }

    /// The address of a host on `eth0`.
    pub(crate) fn address(host: Host, v6: bool) -> IpAddr {
        let number = if host == Host::A { 1 } else { 2 };
        let text = if v6 { format!("fd77:0::{number}") } else { format!("10.77.0.{number}") };
        text.parse().expect("an address")
    }

    /// Removes the IPv4 or the IPv6 addresses, so that only the others are left.
    pub(crate) fn only(&self, v6: bool) {
        for host in [Host::A, Host::B] {
            for link in 0..2 {
                let family = if v6 { "-4" } else { "-6" };
                ip(&format!("{family} -n {} addr flush dev eth{link}", self.host(host)));
            }
        }
    }

    /// Starts or stops dropping all packets of a network silently.
    pub(crate) fn drop_packets(&self, link: u32, drop: bool) {
        ip(&format!("-n {} link set br{link} {}", self.switch(), if drop { "down" } else { "up" }));
    }

    /// Does the same with `eth0` in the hosts' own firewalls, where their kernels notice it.
    pub(crate) fn drop_output(&self, drop: bool) {
        let rules = "add table inet t; add chain inet t c { type filter hook output priority 0; }; add rule inet t c oif eth0 drop";
        for host in [Host::A, Host::B] {
            ip(&format!("netns exec {} nft {}", self.host(host), if drop { rules } else { "delete table inet t" }));
        }
    }

    /// Switches the link between host A and the switch off or on.
    pub(crate) fn link_down(&self, link: u32, down: bool) {
        ip(&format!("-n {} link set a{link} {}", self.switch(), if down { "down" } else { "up" }));
    }

    /// Gives each host a permanent entry for the other's hardware address. Otherwise a silent network would cause "host
    /// unreachable".
    pub(crate) fn know_neighbour(&self, link: u32) {
        for (host, other, number) in [(Host::A, Host::B, 2), (Host::B, Host::A, 1)] {
            let output = try_ip(&format!("-n {} -o link show eth{link}", self.host(other)));
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            let mac = text.split_whitespace().skip_while(|word| *word != "link/ether").nth(1);
            let (mac, host) = (mac.expect("a hardware address"), self.host(host));
            ip(&format!("-n {host} neigh replace 10.77.{link}.{number} lladdr {mac} dev eth{link} nud permanent"));
        }
    }

    /// Sets the MTU of a network: of both ends, and of the switch between them.
    pub(crate) fn set_mtu(&self, link: u32, mtu: u32) {
        for (port, host) in [("a", Host::A), ("b", Host::B)] {
            ip(&format!("-n {} link set eth{link} mtu {mtu}", self.host(host)));
            ip(&format!("-n {} link set {port}{link} mtu {mtu}", self.switch()));
        }
        ip(&format!("-n {} link set br{link} mtu {mtu}", self.switch()));
    }

    /// Routes a host's packets for the other's address on `eth0` over another link.
    pub(crate) fn answer_by(&self, host: Host, link: u32) {
        let (own, other) = if host == Host::A { (1, 2) } else { (2, 1) };
        for host in [Host::A, Host::B] {
            let filter = "for f in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$f; done";
            let output = Command::new("ip").args(["netns", "exec", &self.host(host), "sh", "-c", filter]).output();
            assert!(output.is_ok_and(|o| o.status.success()), "rp_filter");
        }
        ip(&format!("-n {} route add 10.77.0.{other}/32 dev eth{link} src 10.77.0.{own}", self.host(host)));
    }

    /// How many packets a host has sent over a link.
    pub(crate) fn packets_sent(&self, host: Host, link: u32) -> u64 {
        let path = format!("/sys/class/net/eth{link}/statistics/tx_packets");
        let output = try_ip(&format!("netns exec {} cat {path}", self.host(host)));
        String::from_utf8_lossy(&output.stdout).trim().parse().expect("a number")
    }

    /// Lets host A ask host B for all names, and wait 30 s for an answer.
    pub(crate) fn ask_b_for_names(&self) {
        self.hosts_file(Host::A, "");
        let text = format!("nameserver {}\noptions timeout:30 attempts:1\n", Self::address(Host::B, false));
        std::fs::write(format!("/etc/netns/{}/resolv.conf", self.host(Host::A)), text).expect("write");
    }

    /// Gives a host an `/etc/hosts` of its own.
    pub(crate) fn hosts_file(&self, host: Host, text: &str) {
        let folder = format!("/etc/netns/{}", self.host(host));
        std::fs::create_dir_all(&folder).expect("this test needs root");
        std::fs::write(format!("{folder}/hosts"), text).expect("write");
        std::fs::write(format!("{folder}/resolv.conf"), "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")
            .expect("write");
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for name in [self.host(Host::A), self.host(Host::B), self.switch()] {
            remove(&name);
        }
    }
}
