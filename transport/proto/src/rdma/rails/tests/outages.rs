//! How soon channels that require RDMA return after their link, and how many proofs they waste meanwhile.
//!
//! The model is unkind: a proof that has begun during the outage fails, although UCX would often repeat its packets in time.

use super::*;
use crate::{
    channel::retry::PAUSE_WITHOUT_TCP,
    handshake::validation_timeout::Timeouts,
    rdma::rails::throttle::{PathId, Throttle},
};

/// How long the server keeps the endpoint of a failed proof.
const LINGER: Duration = Duration::from_secs(30);

/// The clients on one host.
#[derive(Clone, Copy)]
struct Host {
    processes: usize,
    /// In each process.
    channels: usize,
    /// Its own link never returns.
    is_broken: bool,
}

const LONE: Host = Host { processes: 1, channels: 1, is_broken: false };

#[derive(Clone, Copy)]
enum Fate {
    Works,
    Silent,
    Refused,
}

struct Channel {
    host: usize,
    process: usize,
    /// When its pause or its attempt ends.
    next: Instant,
    /// Its handshake, and how the current attempt will end.
    attempt: Option<(Search, Fate)>,
}

struct Outcome {
    /// From the link's return to the connection of the last channel on a sound host.
    delay: Duration,
    failed_proofs: usize,
    /// The most endpoints of failed proofs that the server has kept at once.
    lingering: usize,
}

/// Cuts the server's link for `outage`, after a path has worked. Only ports with the same number are connected, and a proof that works
/// takes `handshake`.
fn simulate(subnets: &[u8], hosts: &[Host], handshake: Duration, outage: Duration, random: &mut Rng) -> Outcome {
    let start = Instant::now();
    let mut topologies = Vec::new();
    let mut histories = Vec::new();
    let mut waiting = Vec::new();
    for (host, clients) in hosts.iter().enumerate() {
        let mut topology = in_subnets(subnets, subnets);
        topology.client.list.iter_mut().for_each(|port| port.name += &host.to_string());
        for _ in 0..clients.processes {
            let (mut history, process) = (History::default(), histories.len());
            assert!(shake(&topology, &mut history, start, |_| true).0.is_some());
            histories.push(history);
            waiting.extend((0..clients.channels).map(|_| Channel { host, process, next: start, attempt: None }));
        }
        topologies.push(topology);
    }

    let mut throttle = Throttle::default();
    let mut failures = Vec::new();
    let mut now = start;
    while waiting.iter().any(|channel| !hosts[channel.host].is_broken) {
        let at = (0..waiting.len()).min_by_key(|at| waiting[*at].next).expect("a channel");
        let Channel { host, process, next, attempt } = waiting.swap_remove(at);
        let history = &mut histories[process];
        let path = |search: &Search| PathId::new(&search.topology, &search.current().rails);
        now = next;
        assert!(now < start + outage + Duration::from_secs(60), "the channels never return");

        let mut search = match attempt {
            Some((search, Fate::Works)) => {
                throttle.note_arrival(path(&search));
                search.note_success(history, now);
                continue;
            }
            Some((mut search, fate)) => {
                if matches!(fate, Fate::Silent) {
                    throttle.note_silence(path(&search), now);
                    failures.push(now);
                }
                search.note_fault(history, Fault::Lost(Step::Short), now);
                search
            }
            None => Search::new(topologies[host].clone(), None).without_tcp(random.u32(..)),
        };

        let (wait, attempt) = if search.advance(history, now, false) {
            search.note_attempt(history, now);
            let is_wired =
                !hosts[host].is_broken && search.current().rails.iter().all(|rail| rail.client == rail.server);
            let (wait, fate) = match throttle.admit(path(&search), now) {
                false => (Duration::ZERO, Fate::Refused),
                true if is_wired && now >= start + outage => (handshake, Fate::Works),
                true => (Timeouts::DEFAULT.prove, Fate::Silent),
            };
            (wait, Some((search, fate)))
        } else {
            (PAUSE_WITHOUT_TCP.mul_f64(1.0 - random.f64() / 2.0), None)
        };
        waiting.push(Channel { host, process, next: now + wait, attempt });
    }

    let kept = |first: usize| failures[first..].partition_point(|at| *at < failures[first] + LINGER);
    let lingering = (0..failures.len()).map(kept).max().unwrap_or(0);
    Outcome { delay: now - (start + outage), failed_proofs: failures.len(), lingering }
}

/// The outcomes of outages of up to 45 s, with their lengths.
fn outages(subnets: &[u8], hosts: &[Host], handshake_ms: u64, runs: u64) -> Vec<(Duration, Outcome)> {
    let run = |seed| {
        let random = &mut Rng::with_seed(seed);
        let outage = Duration::from_millis(random.u64(1..45_000));
        (outage, simulate(subnets, hosts, Duration::from_millis(handshake_ms), outage, random))
    };
    (0..runs).map(run).collect()
}

#[test]
fn one_channel_returns_within_three_seconds() {
    for (subnets, runs) in [(&[0][..], 500), (&[0, 1, 2, 3], 40)] {
        for (outage, Outcome { delay, .. }) in outages(subnets, &[LONE], 250, runs) {
            assert!(delay <= Duration::from_secs(3), "{delay:?} after {outage:?}");
        }
    }
}

#[test]
fn a_hundred_channels_take_a_second_more_and_share_their_proofs() {
    for (outage, Outcome { delay, failed_proofs, .. }) in outages(&[0], &[Host { channels: 100, ..LONE }], 1000, 40) {
        assert!(delay <= Duration::from_secs(4), "{delay:?} after {outage:?}");
        assert!(failed_proofs <= 100 + outage.as_secs() as usize, "{failed_proofs} in {outage:?}");
    }
}

/// Each process fails once before the server knows of the outage. All further proofs are shared.
#[test]
fn a_hundred_processes_share_their_proofs_on_any_number_of_hosts() {
    for (hosts, processes) in [(1, 100), (10, 10), (100, 1)] {
        let hosts = vec![Host { processes, ..LONE }; hosts];
        for (outage, Outcome { delay, lingering, .. }) in outages(&[0], &hosts, 250, 5) {
            assert!(delay <= Duration::from_secs(4), "{delay:?} after {outage:?} on {} hosts", hosts.len());
            assert!(lingering <= 100 + 35, "{lingering} in {outage:?} on {} hosts", hosts.len());
        }
    }
}

/// The sound host has failed during the outage too, so the server cannot tell it from the others.
#[test]
fn broken_hosts_do_not_keep_a_sound_one_out() {
    for (broken, processes, seconds) in [(1, 30, 8), (5, 6, 15), (60, 1, 35)] {
        let mut hosts = vec![Host { processes, is_broken: true, ..LONE }; broken];
        hosts.push(LONE);
        for (outage, Outcome { delay, .. }) in outages(&[0], &hosts, 250, 5) {
            assert!(delay <= Duration::from_secs(seconds), "{delay:?} after {outage:?} with {broken} broken hosts");
        }
    }
}

/// In one subnet, only an attempt tells which ports share a switch.
#[test]
fn unconnected_ports_cost_one_attempt() {
    for host in [LONE, Host { channels: 5, ..LONE }, Host { processes: 10, ..LONE }] {
        for (outage, Outcome { delay, .. }) in outages(&[0; 4], &[host], 250, 15) {
            assert!(delay <= Duration::from_secs(6), "{delay:?} after {outage:?} with {} channels", host.channels);
        }
    }
}
