//! The parts of a cluster that need no server.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::dns::{Names, Network};
use super::names::{Name, parse};
use super::policy::Policy;
use super::ring::{Ring, name_of};
use super::{Outcome, file, outcome_of};
use crate::cluster::*;

fn servers(count: usize) -> Vec<Endpoint> {
    (0..count).map(|n| format!("tcp://10.0.{}.{}:{}", n / 250, n % 250 + 1, 8000 + n % 3).parse().unwrap()).collect()
}

fn ring(before: &Ring, servers: &[Endpoint], hash: Hash) -> Ring {
    before.with(servers.iter().map(|server| name_of(&server.address)).collect(), hash, 100)
}

fn owners(ring: &Ring, hash: Hash) -> Vec<usize> {
    (0..10_000).map(|key| ring.from(hash.of(format!("key{key}"))).next().unwrap()).collect()
}

/// Recorded from `ConsistentHashingLoadBalancer::SelectServer` of brpc 71871ee, built with stand-ins for its sockets: the
/// first choices, and a checksum of all.
#[test]
fn the_ring_chooses_as_brpcs_does() {
    for (hash, count, first, checksum) in [
        (Hash::Murmur3, 3, [2, 2, 2, 2, 0, 0], 0x5fc6b385),
        (Hash::Murmur3, 100, [85, 49, 49, 86, 97, 39], 0x5443665d),
        (Hash::Murmur3, 1000, [811, 349, 49, 86, 960, 970], 0xb31d7483),
        (Hash::Md5, 3, [2, 1, 1, 2, 0, 2], 0x28b0d23b),
        (Hash::Md5, 100, [64, 88, 95, 15, 6, 7], 0x354fc939),
        (Hash::Md5, 1000, [169, 88, 640, 943, 504, 265], 0x84d2910a),
        (Hash::Ketama, 3, [0, 0, 1, 1, 2, 1], 0xeeff2cec),
        (Hash::Ketama, 100, [76, 75, 95, 84, 55, 27], 0xa4cf69db),
        (Hash::Ketama, 1000, [169, 75, 452, 380, 55, 871], 0xa4c3fcd3),
    ] {
        let owners = owners(&ring(&Ring::default(), &servers(count), hash), hash);
        let sum = owners.iter().fold(0_u32, |sum, owner| sum.wrapping_mul(31).wrapping_add(*owner as u32));
        assert_eq!((&owners[..6], sum), (&first[..], checksum), "{hash:?} with {count} servers");
    }
}

#[test]
fn only_the_keys_of_a_server_that_leaves_move() {
    for (servers, hash) in [3, 100, 1000].map(|count| (servers(count), Hash::Murmur3)) {
        let whole = ring(&Ring::default(), &servers, hash);
        let less = ring(&whole, &servers[1..], hash);
        let before = owners(&whole, hash);
        assert!(before.contains(&0));
        assert!(before.iter().zip(owners(&less, hash)).all(|(before, now)| *before == now + 1 || *before == 0));
        assert!(ring(&less, &servers, hash).from(0).eq(whole.from(0)), "it returns");
        assert!(whole.from(u32::MAX).eq(whole.from(0)), "the ring is closed");
        assert_eq!(whole.from(hash.of("10.0.0.2:8001-99")).next(), Some(1), "a point belongs to its server");
    }
    assert_eq!(ring(&Ring::default(), &[], Hash::Md5).from(7).next(), None);
}

#[test]
fn lists_have_limits_and_bad_entries_are_skipped() {
    let admit = |text: &str| parse_list(text.as_bytes()).and_then(|list| Policy::new(Balance::P2c).admit(list));
    let long = |count| admit(&(1..=count).map(|port| format!("a:{port}\n")).collect::<String>()).ok().map(|l| l.len());
    assert_eq!([0, 1, 10_000, 10_001].map(long), [None, Some(1), Some(10_000), None]);
    let weights = |text| admit(text).unwrap().iter().map(|entry| entry.weight).collect::<Vec<_>>();
    assert_eq!(weights("a:1\nauto://a:1 # again"), [1]);
    assert_eq!(weights("a:1 x\ra:1\u{a0}y w=3\nb:1 4294967295"), [1, 3, u32::MAX]);
    for bad in ["b:1 0", "b:1 -1", "b:1 4294967296", "b:1 w=", "b", "b:0", "b:65536", "b\0:1", "b:1 \x1b[2J"] {
        assert_eq!(admit(&format!("{bad}\na:1")), admit("a:1"), "{bad:?}");
        assert!(admit(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn names_are_read_as_brpc_and_grpc_write_them() {
    let hosts = |entry: &str| Ok(Name::Hosts(vec![entry.parse().unwrap()]));
    assert_eq!(parse("dns:///a:1"), hosts("a:1"));
    assert_eq!(parse(" DLIST://tcp://a:1 5, "), hosts("tcp://a:1 5"));
    assert_eq!((parse("http://a/path"), parse("http://[::1]")), (hosts("a:80"), hosts("[::1]:80")));
    assert_eq!(parse("tcp://a:1"), parse("list://tcp://a:1"));
    assert_eq!(
        [parse("dns:a:1"), parse("https://a"), parse("redis://a:1")],
        [hosts("a:1"), hosts("a:443"), hosts("a:1")]
    );
    assert_eq!(parse("dns:8000 zone:2"), parse("list://dns:8000 zone:2"), "a host may have this name");
    assert_eq!(parse("ipv4:10.0.0.1:1,10.0.0.2:1"), parse("list://10.0.0.1:1,10.0.0.2:1"));
    assert_eq!(parse("ipv6:[::1]:1"), parse("[::1]:1"));
    assert!(parse("dns://10.0.0.53/a:1").unwrap_err().to_string().contains("system's name servers"));
}

#[test]
fn subsets_are_even_and_stable_and_cover_all_partitions() {
    let (all, mut policy) = (servers(100), Policy::new(Balance::P2c));
    policy.subset = Some(7);
    let subset = |policy: &Policy, list| policy.select(&policy.admit(list).unwrap(), |_| false);
    let before = subset(&policy, all.clone());
    let after = subset(&policy, all.iter().filter(|server| **server != before[0]).cloned().collect());
    assert!(after.len() == 7 && before[1..].iter().all(|server| after.contains(server)));
    let tagged = (0..100).map(|n| format!("a:{} {}/4", n + 1, n % 4).parse().unwrap());
    assert_eq!(subset(&policy, tagged.collect()).len(), 28);
    let mut chosen = Vec::new();
    for client in 0..37 {
        policy.client = Some((client, 37));
        chosen.extend(subset(&policy, all.clone()));
    }
    assert!(all.iter().all(|server| (2..=3).contains(&chosen.iter().filter(|one| *one == server).count())));
}

#[test]
fn a_code_of_grpc_that_travels_as_internal_is_no_failure() {
    let internal = crate::Status::internal("");
    assert_eq!(outcome_of(&internal, true), Outcome::Failed);
    assert_eq!(outcome_of(&internal.with_metadata("grpc-status", "10"), true), Outcome::Rejected);
}

fn addresses(hosts: std::ops::Range<u8>) -> io::Result<Vec<SocketAddr>> {
    Ok(hosts.map(|host| ([10, 0, 0, host], 1).into()).collect())
}

/// A name server, and the addresses that accept connections.
struct Stage<F>(F, Vec<SocketAddr>);

impl<F: FnMut() -> io::Result<Vec<SocketAddr>>> Network for Stage<F> {
    fn look_up(&mut self, _: &ucrpc_transport::HostPort) -> io::Result<Vec<SocketAddr>> {
        self.0()
    }

    fn accepts(&mut self, at: SocketAddr) -> bool {
        self.1.contains(&at)
    }
}

#[test]
fn the_list_is_the_latest_answer_and_only_a_negative_one_makes_addresses_absent() {
    let mut names = Names::new(vec!["store:1".parse().unwrap()]);
    let mut look = |answer: fn() -> _| {
        let (list, failure) = names.look(false, &mut Stage(answer, Vec::new()));
        (list.len(), list.iter().filter(|entry| entry.is_absent).count(), failure.is_some())
    };
    assert_eq!([look(|| addresses(0..10)), look(|| addresses(8..11))], [(10, 0, false), (3, 0, false)]);
    assert_eq!(look(|| Err(io::Error::other("no answer"))), (3, 0, true));
    assert_eq!([look(|| addresses(0..0)), look(|| Err(io::Error::other("no answer")))], [(3, 3, true); 2]);
    assert_eq!(look(|| addresses(8..10)), (2, 0, false));
}

#[test]
fn ipv6_is_used_only_while_ipv4_does_not_work() {
    let mut names = Names::new(vec!["ucx://store:1 5".parse().unwrap()]);
    let [v4, v6]: [SocketAddr; 2] = ["10.0.0.0:1", "[::1]:1"].map(|at| at.parse().unwrap());
    for (has_trouble, listening, expected) in [
        (false, vec![], v4),
        (false, vec![v6], v4),
        (true, vec![v6], v6),
        (false, vec![v6], v6),
        (false, vec![v4, v6], v4),
    ] {
        let entry = Endpoint { host: Some("store".into()), ..format!("ucx://{expected} 5").parse().unwrap() };
        assert_eq!(names.look(has_trouble, &mut Stage(|| Ok(vec![v6, v4]), listening)).0, [entry]);
    }
}

fn next(resolver: &mut impl Resolver) -> Result<Vec<Endpoint>, ResolveError> {
    crate::client::park_on(std::future::poll_fn(|cx| resolver.poll_next(cx)))
}

fn is_silent(resolver: &mut impl Resolver) -> bool {
    resolver.poll_next(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_pending()
}

#[test]
fn a_silent_name_server_blocks_only_its_thread() {
    let (answers, asked) = std::sync::mpsc::channel();
    let names = Names::new(vec!["store:1".parse().unwrap()]);
    let ask = move || asked.recv().map_err(io::Error::other)?;
    let mut resolver = watch(move |feed| names.follow(feed, &mut Stage(ask, Vec::new())));
    for hosts in 1..=2 {
        std::thread::sleep(Duration::from_millis(20));
        assert!(is_silent(&mut resolver));
        answers.send(addresses(0..hosts)).unwrap();
        assert_eq!(next(&mut resolver).unwrap().len(), usize::from(hosts));
        resolver.hint();
    }
}

#[test]
fn a_channel_that_joins_a_watch_gets_no_outdated_list() {
    let (feeds, started) = std::sync::mpsc::channel();
    let (stops, stopped) = std::sync::mpsc::channel();
    let join = |is_pushed| {
        let (feeds, stops) = (feeds.clone(), stops.clone());
        let look = move |feed: &Feed| {
            let (alive, gone) = std::sync::mpsc::channel::<()>();
            feeds.send((feed.clone(), alive)).unwrap();
            let _ = gone.recv();
        };
        super::shared_watch("joined".to_owned(), is_pushed, look, move || stops.send(()).unwrap())
    };
    let (mut first, (feed, _alive)) = (join(true), started.recv().unwrap());
    feed.send(Ok(servers(2)));
    let (mut pushed, mut polled) = (join(true), join(false));
    assert_eq!([next(&mut first), next(&mut pushed)], [Ok(servers(2)), Ok(servers(2))]);
    assert!(feed.wait(Duration::MAX) && is_silent(&mut polled), "it asks for a look, and waits for its end");
    assert!(feed.wait(Duration::ZERO) && next(&mut polled) == Ok(servers(2)));

    let down = ResolveError::new("down");
    feed.send(Err(down.clone()));
    let mut late = join(true);
    assert_eq!([next(&mut late), next(&mut late)], [Ok(servers(2)), Err(down)]);
    feed.send(Ok(Vec::new()));
    assert_eq!(next(&mut join(true)), Ok(Vec::new()));

    drop((first, pushed, polled));
    assert!(!feed.is_closed() && stopped.try_recv().is_err() && started.try_recv().is_err());
    drop(late);
    assert!(feed.is_closed() && stopped.try_recv().is_ok());
    let _again = join(true);
    assert!(!started.recv().unwrap().0.is_closed());
}

#[test]
fn a_file_that_is_cut_while_it_is_read_does_not_count() {
    let path = std::env::temp_dir().join(format!("ucrpc-servers-{}", std::process::id()));
    std::fs::write(&path, "a:1\nb:8000").unwrap();
    assert_eq!(file::read(&path, || std::fs::write(&path, "a:1\nb:80").unwrap()).unwrap(), None);
    assert_eq!(file::read(&path, || std::fs::remove_file(&path).unwrap()).unwrap().unwrap(), b"a:1\nb:80");
}
