//! How soon the channels of a process that require RDMA return after their link, and how many proofs they waste meanwhile.
//!
//! The model is unkind: a proof that has begun during the outage fails, although UCX would often repeat its packets in time.

use super::*;
use crate::{channel::retry::PAUSE_WITHOUT_TCP, handshake::validation_timeout::Timeouts};

struct Channel {
    /// When its pause or its attempt ends.
    next: Instant,
    /// Its handshake, and whether the current attempt will work.
    attempt: Option<(Search, bool)>,
}

struct Outcome {
    /// From the link's return to the last channel's connection.
    delay: Duration,
    failed_proofs: usize,
}

/// Cuts the link for `outage`, after a path has worked. Only ports with the same number are connected, and a proof that works takes `handshake`.
fn simulate(topology: &Topology, channels: usize, handshake: Duration, outage: Duration, random: &mut Rng) -> Outcome {
    let (mut history, start, mut failed_proofs) = (History::default(), Instant::now(), 0);
    assert!(shake(topology, &mut history, start, |_| true).0.is_some());
    let mut waiting: Vec<_> = (0..channels).map(|_| Channel { next: start, attempt: None }).collect();

    let mut now = start;
    while let Some(at) = (0..waiting.len()).min_by_key(|at| waiting[*at].next) {
        let Channel { next, attempt } = waiting.swap_remove(at);
        now = next;
        assert!(now < start + outage + Duration::from_secs(60), "the channels never return");
        let mut search = match attempt {
            Some((search, true)) => {
                search.note_success(&mut history, now);
                continue;
            }
            Some((mut search, false)) => {
                failed_proofs += 1;
                search.note_fault(&mut history, Fault::Lost(Step::Short), now);
                search
            }
            None => Search::new(topology.clone(), None).without_tcp(random.u32(..)),
        };

        waiting.push(if search.advance(&history, now, false) {
            search.note_attempt(&mut history, now);
            let works = now >= start + outage && search.current().rails.iter().all(|rail| rail.client == rail.server);
            Channel {
                next: now + if works { handshake } else { Timeouts::DEFAULT.prove },
                attempt: Some((search, works)),
            }
        } else {
            Channel { next: now + PAUSE_WITHOUT_TCP.mul_f64(1.0 - random.f64() / 2.0), attempt: None }
        });
    }
    Outcome { delay: now - (start + outage), failed_proofs }
}

/// The outcomes of outages of up to 45 s, with their lengths.
fn outages(subnets: &[u8], channels: usize, handshake_ms: u64, runs: u64) -> impl Iterator<Item = (Duration, Outcome)> {
    let topology = in_subnets(subnets, subnets);
    (0..runs).map(move |seed| {
        let random = &mut Rng::with_seed(seed);
        let outage = Duration::from_millis(random.u64(1..45_000));
        (outage, simulate(&topology, channels, Duration::from_millis(handshake_ms), outage, random))
    })
}

#[test]
fn one_channel_returns_within_three_seconds() {
    for (outage, Outcome { delay, .. }) in outages(&[0], 1, 250, 500).chain(outages(&[0, 1, 2, 3], 1, 250, 40)) {
        assert!(delay <= Duration::from_secs(3), "{delay:?} after {outage:?}");
    }
}

#[test]
fn a_hundred_channels_take_a_second_more_and_share_their_proofs() {
    for (outage, Outcome { delay, failed_proofs }) in outages(&[0], 100, 1000, 40) {
        assert!(delay <= Duration::from_secs(4), "{delay:?} after {outage:?}");
        assert!(failed_proofs <= 100 + outage.as_secs() as usize, "{failed_proofs} in {outage:?}");
    }
}

/// In one subnet, only an attempt tells which ports share a switch.
#[test]
fn unconnected_ports_cost_one_attempt() {
    for channels in [1, 5] {
        for (outage, Outcome { delay, .. }) in outages(&[0; 4], channels, 250, 15) {
            assert!(delay <= Duration::from_secs(6), "{delay:?} after {outage:?} with {channels} channels");
        }
    }
}
