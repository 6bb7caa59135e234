//! Channels that follow a real dnsmasq, which each case starts in namespaces of its own.

use rustix::process::Signal;

use super::outside::{Daemon, is_isolated, sh, watches};
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![
    real_dns_is_followed_and_an_absent_address_is_not_dialled,
    real_dns_may_be_frozen_or_have_both_families,
    real_dns_takes_no_open_server_away_with_a_stale_answer,
    real_dns_moves_an_idle_channel_to_servers_that_start_late,
    real_dns_loses_no_call_in_a_rollout_of_the_manuals_manifest,
];

const PORT: u16 = 29_000;

pub(super) struct Dnsmasq(Daemon, tempfile::TempDir);

impl Dnsmasq {
    /// The `records` are the addresses of `store.test`.
    pub(super) fn new(records: &[&str]) -> Self {
        Self::with_hosts(&hosts_file(records))
    }

    /// Serves the names of a file like `/etc/hosts`, which must have `store.test`.
    pub(super) fn with_hosts(hosts: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let at = folder.path().display();
        sh(&format!(
            "cd {at}; touch hosts; echo 'hosts: files dns' >nsswitch.conf
             printf 'nameserver 127.0.0.1\\noptions timeout:2 attempts:1\\n' >resolv.conf
             for file in nsswitch.conf resolv.conf; do mount --bind $file /etc/$file; done"
        ));
        std::fs::write(folder.path().join("hosts"), hosts).unwrap();
        let line = format!(
            "dnsmasq -d -C /dev/null --no-resolv --no-hosts --addn-hosts={at}/hosts --local=/test/ -a 127.0.0.1 -z"
        );
        let dns = Self(Daemon::start(&line), folder);
        eventually("dnsmasq answers", || std::net::ToSocketAddrs::to_socket_addrs("store.test:1").is_ok());
        dns
    }

    pub(super) fn set(&self, records: &[&str]) {
        self.set_hosts(&hosts_file(records));
    }

    pub(super) fn set_hosts(&self, hosts: &str) {
        std::fs::write(self.1.path().join("hosts"), hosts).unwrap();
        self.signal(Signal::HUP);
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.0.signal(signal);
    }
}

fn hosts_file(records: &[&str]) -> String {
    records.iter().map(|address| format!("{address} store.test\n")).collect()
}

fn serve(bed: &Bed, host: &str, name: &str) -> Replica {
    Replica::at(bed, format!("tcp://{host}:{PORT}").as_str(), name)
}

fn follow(bed: &Bed) -> Channel {
    lazy(bed, Channel::cluster(format!("dns://tcp://store.test:{PORT}")))
}

/// Waits until the list is one address, without calls.
#[track_caller]
fn has_only(channel: &Channel, host: &str) {
    eventually(&format!("the list is {host}"), || {
        std::thread::sleep(20 * MS);
        channel.health().iter().map(|server| server.address.host_port().unwrap().host.clone()).eq([host])
    });
}

fn real_dns_is_followed_and_an_absent_address_is_not_dialled(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let dns = Dnsmasq::new(&["127.0.0.2", "127.0.0.3"]);
    let (a, _b, _c) = (serve(bed, "127.0.0.2", "a"), serve(bed, "127.0.0.3", "b"), serve(bed, "127.0.0.4", "c"));
    let (channel, idle) = (follow(bed), follow(bed));
    comes_to(&channel, "ab");
    assert_eq!(watches(), 1);
    // A pod that is not ready leaves DNS, and runs on.
    dns.set(&["127.0.0.2"]);
    has_only(&channel, "127.0.0.2");
    comes_to(&channel, "a");

    // Without any record, the open connection stays. A channel that has none must not open one.
    dns.set(&[]);
    refuses(&channel, "has no address");
    comes_to(&channel, "a");
    refuses(&idle, "has no address");
    assert_eq!((call(&idle).blocking().unwrap_err().code(), idle.stats().connects), (Code::ENODATA, 0));

    let before = channel.stats();
    channel.block_on(a.server.shutdown(SECOND));
    let stranger = serve(bed, "127.0.0.2", "stranger");
    eventually("no server is known", || call(&channel).blocking().is_err_and(|status| status.code() == Code::ENODATA));
    dns.set(&["127.0.0.4"]);
    has_only(&channel, "127.0.0.4");
    comes_to(&channel, "c");
    let after = channel.stats();
    assert_eq!(
        (stranger.runs(), after.connects, after.failed_connects),
        (0, before.connects + 1, before.failed_connects)
    );
    drop((channel, idle));
    eventually("the thread ends", || watches() == 0);
}

fn real_dns_may_be_frozen_or_have_both_families(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let (dns, a) = (Dnsmasq::new(&["127.0.0.2", "::1"]), serve(bed, "[::1]", "a"));
    let channel = follow(bed);
    comes_to(&channel, "a");
    let b = serve(bed, "127.0.0.2", "b");
    has_only(&channel, "127.0.0.2");
    drop(a);

    // A name server that does not answer says nothing about the address, so the channel connects to it again.
    dns.0.signal(Signal::STOP);
    refuses(&channel, "cannot look up store.test");
    comes_to(&channel, "b");
    channel.block_on(b.server.shutdown(SECOND));
    let _again = serve(bed, "127.0.0.2", "again");
    eventually("it is back", || call(&channel).blocking().is_ok_and(|answer| answer.payload == "again"));
    dns.0.signal(Signal::CONT);
    eventually("the error is gone", || channel.resolve_error().is_none());
}

/// Waits until the channel's servers have these last bytes in their addresses, while all calls succeed.
#[track_caller]
fn calls_until_it_has(channel: &Channel, hosts: &[u8]) {
    let expected: Vec<_> = hosts.iter().map(|host| format!("127.0.0.{host}")).collect();
    eventually(&format!("the servers are {expected:?}"), || {
        call(channel).blocking().unwrap();
        std::thread::sleep(20 * MS);
        let mut found: Vec<_> =
            channel.health().iter().map(|at| at.address.host_port().unwrap().host.clone()).collect();
        found.sort();
        holds(found == expected, || found)
    });
}

fn real_dns_takes_no_open_server_away_with_a_stale_answer(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let dns = Dnsmasq::new(&["127.0.0.2", "127.0.0.3"]);
    let (_a, b) = (serve(bed, "127.0.0.2", "a"), serve(bed, "127.0.0.3", "b"));
    let channel = follow(bed);
    comes_to(&channel, "ab");
    let connects = channel.stats().connects;

    // Nobody listens at this address.
    dns.set(&["127.0.0.4"]);
    calls_until_it_has(&channel, &[2, 3, 4]);
    eventually("the new address is dialled", || channel.stats().failed_connects > 0);
    dns.set(&["127.0.0.2", "127.0.0.3"]);
    calls_until_it_has(&channel, &[2, 3]);
    assert_eq!(channel.stats().connects, connects, "both connections have stayed");

    // An unlisted server stays only as long as its connection, and until a listed one opens.
    dns.set(&["127.0.0.4"]);
    calls_until_it_has(&channel, &[2, 3, 4]);
    channel.block_on(b.server.shutdown(SECOND));
    calls_until_it_has(&channel, &[2, 4]);
    let _c = serve(bed, "127.0.0.4", "c");
    calls_until_it_has(&channel, &[4]);
    comes_to(&channel, "c");
}

/// The list is long, so the channel dials its servers only on demand.
fn real_dns_moves_an_idle_channel_to_servers_that_start_late(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let [old, new] = [1, 2].map(|net| (1..=20).map(|host| format!("127.0.{net}.{host}")).collect::<Vec<_>>());
    let hosts = |addresses: &[String]| hosts_file(&addresses.iter().map(String::as_str).collect::<Vec<_>>());
    let serve_all = |addresses: &[String], name| addresses.iter().map(|host| serve(bed, host, name)).collect();
    let (dns, _old): (_, Vec<_>) = (Dnsmasq::with_hosts(&hosts(&old)), serve_all(&old, "old"));
    let channel = follow(bed);
    assert_eq!(call(&channel).blocking().unwrap().payload, "old");

    dns.set_hosts(&hosts(&new));
    eventually("a new address is dialled", || channel.stats().failed_connects > 0);
    // Without calls, a channel counts as idle after two seconds.
    std::thread::sleep(3 * SECOND);
    let _new = serve_all(&new, "new");
    eventually("the old servers are gone", || {
        std::thread::sleep(20 * MS);
        channel.health().iter().all(|server| new.contains(&server.address.host_port().unwrap().host))
    });
    assert_eq!(call(&channel).blocking().unwrap().payload, "new");
}

/// The seconds that follow `key` in the manifest of `docs/deploying.md`.
fn in_manifest(key: &str) -> Duration {
    let manifest = include_str!("../../../docs/deploying.md").split_once("### Kubernetes").unwrap().1;
    let rest = manifest.split_once(key).unwrap_or_else(|| panic!("the manifest has no {key}")).1;
    SECOND * rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap()
}

/// The worst case: all pods are replaced just after a cache has stored their addresses. The cache's times run five times as fast.
fn real_dns_loses_no_call_in_a_rollout_of_the_manuals_manifest(bed: &Bed) {
    /// The TTL with which kubeadm sets up CoreDNS.
    const TTL: Duration = Duration::from_secs(30);
    /// The time between a channel's look-ups, which no test can shorten.
    const PERIOD: Duration = Duration::from_secs(5);
    /// A server's default grace period, and the time to close its connections.
    const STOP: Duration = Duration::from_secs(20 + 5);

    if !is_isolated(&[]) {
        return;
    }
    let pre_stop = in_manifest("preStop: {sleep: {seconds: ");
    assert!(in_manifest("terminationGracePeriodSeconds: ") >= pre_stop + STOP);
    let (old, new) = (["127.0.0.2", "127.0.0.3", "127.0.0.4"], ["127.0.0.5", "127.0.0.6", "127.0.0.7"]);
    let (dns, old_pods) = (Dnsmasq::new(&old), old.map(|host| serve(bed, host, "o")));
    let channel = follow(bed);
    comes_to(&channel, "ooo");

    let call_for = |time: Duration| {
        let end = Instant::now() + time;
        while Instant::now() < end {
            call(&channel).blocking().unwrap();
            std::thread::sleep(20 * MS);
        }
    };
    let _new_pods = new.map(|host| serve(bed, host, "n"));
    let (cached, sleeping) = (TTL / 5, pre_stop.saturating_sub(PERIOD) / 5 + PERIOD);
    call_for(cached.min(sleeping));
    if cached < sleeping {
        dns.set(&new);
        call_for(sleeping - cached);
    }
    for pod in old_pods {
        channel.block_on(pod.server.shutdown(SECOND));
    }
    comes_to(&channel, "nnn");
    assert_eq!(channel.stats().failed_connects, 0, "the channel has left the old pods before they stopped");
}
