//! Seeded faults of a real etcd of three members, and of its network. `UCRPC_SEED` chooses others.
//!
//! Candidates, registered servers and a channel reach the same etcd under each [`Naming`]. No two terms of an election may overlap.
//! Within two leases after the last fault, somebody must lead, and all must be in etcd and have its list.

mod site;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use base64::prelude::{BASE64_STANDARD, Engine};
use fastrand::Rng;
use serde_json::Value;
use testkit::{scale::scaled, wait::Wait};
use tokio::runtime::Runtime;
use ucrpc_names::{Election, Leadership, Registration, cluster, register};

use self::site::{Fault, Naming, PORTS, Site};
use super::etcd::pair;
use super::outside::{below, is_isolated};
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![real_etcd_outages_end_within_two_leases];

const LEASE: Duration = Duration::from_secs(10);

/// For how long faults come and go before the last one. It lets the lease of a leader expire that is cut off from the start.
const STORM: Duration = Duration::from_secs(16);

/// How long a balancer takes to notice that a member has no quorum.
const HEALTH_CHECK: Duration = Duration::from_secs(4);

/// The number of registered servers under each naming.
const SERVERS: u16 = 4;

/// The terms of one election.
#[derive(Default)]
struct Terms {
    /// The latest term, and the port of its server's entry.
    latest: Option<(Arc<Leadership>, u16)>,
    count: usize,
    violations: Vec<String>,
}

async fn stand(name: String, port: u16, terms: Arc<Mutex<Terms>>) {
    let mut election = Election::new(&name, LEASE).unwrap();
    loop {
        let leadership = match election.campaign(&format!("127.0.0.1:{port}")).await {
            Ok(leadership) => Arc::new(leadership),
            Err(error) => return terms.lock().unwrap().violations.push(format!("a campaign has failed: {error}")),
        };
        {
            let mut terms = terms.lock().unwrap();
            let earlier = terms.latest.replace((leadership.clone(), port));
            if let Some((earlier, _)) = earlier.filter(|(it, _)| !it.is_lost() || it.token() >= leadership.token()) {
                terms.violations.push(format!("{leadership:?} has begun after {earlier:?}"));
            }
            terms.count += 1;
        }
        leadership.lost().await;
    }
}

/// All users of etcd that name it in one way.
struct Users {
    naming: Naming,
    terms: Arc<Mutex<Terms>>,
    /// The channels to the servers, one for each of [`PORTS`].
    to_servers: [Channel; 2],
    to_leader: Channel,
    _registrations: Vec<Registration>,
}

impl Users {
    fn new(bed: &Bed, runtime: &Runtime, naming: Naming) -> Self {
        let name = |port, rest: &str| {
            let joint = if rest.contains('?') { '&' } else { '?' };
            format!("etcd://root:right@{}/all/{naming:?}-{rest}{joint}trust_network=true", naming.hosts(port))
        };
        let follow = |port, rest| lazy(bed, cluster(name(port, rest)).unwrap());
        let terms = Arc::<Mutex<Terms>>::default();
        for (port, own) in PORTS.into_iter().zip(1..) {
            runtime.spawn(stand(name(port, "election"), own, terms.clone()));
        }

        let enter = |own: u16| {
            let name = name(PORTS[usize::from(own % 2)], "servers");
            eventually("a server registers", || register(&name, &format!("127.0.0.1:{own}"), LEASE))
        };
        Self {
            naming,
            terms,
            to_servers: PORTS.map(|port| follow(port, "servers")),
            to_leader: follow(PORTS[0], "election?leader"),
            _registrations: (1..=SERVERS).map(enter).collect(),
        }
    }

    /// Changes the list, by a key that is no registration's.
    fn mark(&self, site: &Site, port: u16) {
        site.insist("kv/put", &pair(&format!("all/{:?}-servers/mark", self.naming), format!("127.0.0.1:{port}")));
    }

    /// Says what the users still have wrong. `mark` is the port of the latest [mark](Self::mark).
    fn check(&self, mark: u16) -> Result<(), String> {
        let (naming, terms) = (self.naming, self.terms.lock().unwrap());
        assert!(terms.violations.is_empty(), "{naming:?}: {:#?}", terms.violations);
        let (_, leader) =
            terms.latest.as_ref().filter(|(term, _)| !term.is_lost()).ok_or(format!("{naming:?}: nobody leads"))?;

        self.compare("the channel to the leader", ports_of(&self.to_leader), [*leader])?;
        let check = |channel| self.compare("a channel", ports_of(channel), (1..=SERVERS).chain([mark]));
        self.to_servers.iter().try_for_each(check)
    }

    /// Says what is wrong in etcd, of which `range` has all keys.
    fn check_keys(&self, range: &Value, mark: u16) -> Result<(), String> {
        let below = |rest: &str| ports_in(range, &format!("all/{:?}-{rest}/", self.naming));
        self.compare("etcd's list", below("servers"), (1..=SERVERS).chain([mark]))?;
        self.compare("etcd's election", below("election"), [1, 2])
    }

    fn compare(&self, what: &str, found: BTreeSet<u16>, expected: impl IntoIterator<Item = u16>) -> Result<(), String> {
        let expected = BTreeSet::from_iter(expected);
        if found == expected {
            return Ok(());
        }
        Err(format!("{:?}: {what} has {found:?} instead of {expected:?}", self.naming))
    }
}

/// Returns when all was right. The users come first, so that a slow answer of etcd gives them no further time.
fn check(site: &Site, users: &[Users], mark: u16) -> Result<Instant, String> {
    users.iter().try_for_each(|users| users.check(mark))?;
    let (checked, range) = (Instant::now(), site.ask("kv/range", &below("all"))?);
    users.iter().try_for_each(|users| users.check_keys(&range, mark)).map(|()| checked)
}

fn ports_of(channel: &Channel) -> BTreeSet<u16> {
    channel.health().iter().map(|server| server.address.host_port().unwrap().port).collect()
}

/// The ports of those entries in an answer of etcd whose keys begin with `prefix`.
fn ports_in(range: &Value, prefix: &str) -> BTreeSet<u16> {
    let text = |field: &Value| String::from_utf8(BASE64_STANDARD.decode(field.as_str().unwrap()).unwrap()).unwrap();
    let port = |pair: &Value| text(&pair["value"]).split_once("127.0.0.1:")?.1.split('"').next()?.parse().ok();
    let pairs = range["kvs"].as_array().into_iter().flatten();
    pairs.filter(|pair| text(&pair["key"]).starts_with(prefix)).map(|pair| port(pair).unwrap()).collect()
}

/// Draws the faults of one storm, which begins by cutting off the clients of `port`. Returns when each fault begins (true) and ends
/// (false), in order.
///
/// etcd renews all leases when it elects a leader. So if `expires_leases`, its members fail only after those of the clients have
/// expired, and a successor starts while the old leader is still cut off.
fn draw(rng: &mut Rng, port: u16, expires_leases: bool) -> Vec<(Duration, bool, Fault)> {
    let whole = STORM.as_millis() as u32;
    let mut span = |starts: RangeInclusive<u32>, lengths: RangeInclusive<u32>| {
        let start = rng.u32(starts);
        [start, whole.min(start + rng.u32(lengths))]
    };
    let starts = if expires_leases { 11_500..=13_500 } else { 0..=10_000 };
    let spans = [
        span(0..=300, 12_000..=14_000),
        span(starts.clone(), 1000..=8000),
        span(starts, 500..=2000),
        span(0..=whole, 0..=0),
    ];
    let crash = if rng.u8(..3) == 0 { Fault::Blackout } else { Fault::Crash(rng.usize(..3)) };
    let faults = [Fault::Firewall(port), Fault::Partition(rng.usize(..3)), crash, Fault::NewUser];

    let events =
        faults.into_iter().zip(spans).map(|(fault, [from, to])| [(from * MS, true, fault), (to * MS, false, fault)]);
    let mut events: Vec<_> = events.flatten().collect();
    events.sort_by_key(|(at, ..)| *at);
    events
}

fn sleep_until(moment: Instant) {
    std::thread::sleep(moment.saturating_duration_since(Instant::now()));
}

/// One storm, and then a partition that lasts while the users recover. DNS is down all that time, or only during the storm.
fn episode(site: &mut Site, users: &[Users], rng: &mut Rng, mark: u16, expires_leases: bool) {
    let (dns, has_dns_later) = (if rng.bool() { Fault::SilentDns } else { Fault::EmptyDns }, rng.u8(..3) == 0);
    let leader = users[rng.usize(..users.len())].terms.lock().unwrap().latest.as_ref().unwrap().1;
    let (events, began) = (draw(rng, PORTS[usize::from(leader) - 1], expires_leases), Instant::now());
    println!("{dns:?}, which ends with the storm: {has_dns_later}; {events:?}");
    site.begin(dns);
    for (at, begins, fault) in events {
        sleep_until(began + at);
        if begins { site.begin(fault) } else { site.end(fault) }
    }
    if has_dns_later {
        site.end(dns);
    }
    sleep_until(began + STORM);

    let (member, last_fault) = (site.busiest_member(), Instant::now());
    println!("member {member} loses its peers");
    site.begin(Fault::Partition(member));
    sleep_until(last_fault + HEALTH_CHECK);
    site.begin(Fault::Unready(member));
    users.iter().for_each(|users| users.mark(site, mark));

    // On a busy machine, etcd itself may take most of the two leases to get its quorum back. That is not the users' time.
    let deadline = (last_fault + 2 * LEASE).max(Instant::now() + LEASE * 3 / 2);

    // Before this, a server that no longer renews its lease would still be in the list.
    sleep_until(deadline - LEASE / 2);
    let recovery = Wait::up_to(deadline.saturating_duration_since(Instant::now())).every(250 * MS);
    let took = recovery.blocking("all have recovered", || check(site, users, mark)) - last_fault;
    let terms: Vec<_> = users.iter().map(|users| users.terms.lock().unwrap().count).collect();
    println!("all is right {took:.1?} after the last fault; the elections have had {terms:?} terms");

    [dns, Fault::Partition(member), Fault::Unready(member)].into_iter().for_each(|fault| site.end(fault));
}

fn real_etcd_outages_end_within_two_leases(bed: &Bed) {
    if !is_isolated(&[]) {
        return;
    }
    let seed: u64 = std::env::var("UCRPC_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("UCRPC_SEED={seed}");
    tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::WARN).init();

    let (mut rng, mut site, runtime) = (Rng::with_seed(seed), Site::new(), Runtime::new().unwrap());
    let users = [Naming::Hosts, Naming::Records, Naming::Balancer].map(|naming| Users::new(bed, &runtime, naming));
    users.iter().for_each(|users| users.mark(&site, 100));
    let start = Wait::up_to(30 * SECOND).every(250 * MS);
    start.blocking("all have started", || check(&site, &users, 100));

    for mark in (101..).take(scaled(1, 3)) {
        episode(&mut site, &users, &mut rng, mark, u64::from(mark) % 2 == seed % 2);
    }
}
