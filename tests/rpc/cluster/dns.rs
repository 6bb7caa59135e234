//! Channels that follow a real dnsmasq, which each case starts in namespaces of its own.

use rustix::process::Signal;

use super::outside::{Daemon, is_isolated, sh, watches};
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] =
    cases![real_dns_is_followed_and_an_absent_address_is_not_dialled, real_dns_may_be_frozen_or_have_both_families];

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
