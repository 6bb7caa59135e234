//! The bars that a channel's rule must clear, in virtual time. This is a crate of its own so that tests build it optimised.
//!
//! `UCRPC_SEED=3 cargo test -p simulation -- --nocapture` prints all figures for another seed.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

#[path = "../../../rpc/src/client/balance/choice.rs"]
#[allow(dead_code, reason = "reports are not simulated")]
mod balance;
mod client;
mod figures;
mod world;

use std::ops::RangeBounds;

use balance::Outcome;
use client::Rule::{self, P2c, Random, Turns};
use world::{MS, Ns, S, Server, US, World};

fn seed() -> u64 {
    std::env::var("UCRPC_SEED").map_or(7, |seed| seed.parse().expect("UCRPC_SEED is a number"))
}

#[track_caller]
fn bar(what: &str, found: f64, allowed: impl RangeBounds<f64> + std::fmt::Debug) {
    println!("{what}: {found:.3} of {allowed:.3?}");
    assert!(allowed.contains(&found), "{what} is {found:.3}, not {allowed:?}, with UCRPC_SEED={}", seed());
}

/// Servers with four workers each, at this load.
fn fleet(rule: Rule, clients: usize, servers: usize, service: Ns, load: f64) -> World {
    let rate = load * 4e9 * servers as f64 / service as f64;
    World::new(rule, rate, clients, vec![Server::new(4, service); servers], 50 * US, seed())
}

#[test]
fn the_simulator_meets_queueing_theory() {
    let cases = [("M/M/1", Random, 10.0, 46.05), ("D/M/1", Turns, 5.18, 23.85), ("least of two", P2c, 2.614, 8.79)];
    for (name, rule, mean, p99) in cases {
        let mut w = World::new(rule, 9e4, 1, vec![Server::new(1, MS); 100], 0, seed());
        w.config.blind = true;
        w.run(24 * S);
        bar(&format!("{name}: mean / theory"), w.took(2 * S..23 * S, None) / mean, 0.95..=1.05);
        bar(&format!("{name}: p99 / theory"), w.took(2 * S..23 * S, 0.99) / p99, 0.95..=1.05);
    }
}

/// A tenth of the servers is ten times slower from second 2 to 12. Returns how the p99 grows.
fn slow(rule: Rule, clients: usize, servers: usize, service: Ns) -> (World, f64) {
    let mut w = fleet(rule, clients, servers, service, 0.7);
    w.at(2 * S, move |w| w.servers[..servers / 10].iter_mut().for_each(|s| s.slow = 10.0));
    w.at(12 * S, |w| w.servers.iter_mut().for_each(|s| s.slow = 1.0));
    w.run(18 * S);
    let growth = w.took(7 * S..12 * S, 0.99) / w.took(S..2 * S, 0.99);
    (w, growth)
}

#[test]
fn slow_servers_get_few_calls_and_come_back() {
    let (w, growth) = slow(P2c, 1, 10, MS);
    bar("one slow: % of calls", w.share(7 * S..12 * S, 0..1), ..=0.5);
    bar("one slow: p99 / before", growth, ..=1.3);
    bar("one slow: seconds until it is back", w.back(12 * S, 0..1), ..=5.0);
    bar("one slow: p99.9", w.took(2 * S..12 * S, 0.999), ..=20.0);
    bar("one slow, in turn: p99.9", slow(Turns, 1, 10, MS).0.took(2 * S..12 * S, 0.999), 100.0..);
    let (w, growth) = slow(P2c, 100, 100, 10 * MS);
    bar("ten slow: % of calls", w.share(7 * S..12 * S, 0..10), ..=1.5);
    bar("ten slow: p99 / before", growth, ..=2.0);
}

#[test]
fn a_pause_spoils_no_server() {
    let mut w = World::new(P2c, 160e3, 1, vec![Server::new(1, 5 * US); 4], 10 * US, seed());
    w.servers.iter_mut().for_each(|s| s.fixed = true);
    for i in 0..16 {
        w.at(i * 250 * MS + 100 * MS, move |w| w.servers[i as usize % 4].pause = (w.now, w.now + 5 * MS));
    }
    w.run(4 * S);
    let parts = (0..16).map(|i| w.share(i / 4 * S..(i / 4 + 1) * S, i as usize % 4..i as usize % 4 + 1) / 25.0);
    bar("pauses: least part in a second", parts.fold(9.0, f64::min), 0.8..);
    bar("pauses: p99.9", w.took(0..4 * S, 0.999), ..=0.1);
}

/// The first server is broken from second 2 to 12.
fn broken(mut w: World, breaks: fn(&mut Server)) -> World {
    w.config.timeout = 500 * MS;
    w.at(2 * S, move |w| breaks(&mut w.servers[0]));
    w.at(12 * S, |w| w.start(0));
    w.run(25 * S);
    w
}

#[test]
fn a_server_that_fails_at_once_attracts_no_calls() {
    let lost =
        |rule, clients, servers, load| broken(fleet(rule, clients, servers, MS, load), |s| s.fails = 1.0).failed();
    bar("fails: lost", lost(P2c, 1, 10, 0.25), ..=20.0);
    bar("fails, 20 clients: lost", lost(P2c, 20, 10, 0.25), ..=200.0);
    bar("one of two fails: lost", lost(P2c, 1, 2, 0.375), ..=20.0);
    bar("fails, in turn: lost", lost(Turns, 1, 10, 0.25), ..=30.0);
    bar("fails, at random: lost", lost(Random, 1, 2, 0.375), ..=30.0);
}

/// How a server breaks, the timeout of calls, and whether it is broken from the start.
type Fault = (&'static str, fn(&mut Server), Ns, bool);

const FAULTS: [Fault; 4] = [
    ("fail", |s| s.fails = 1.0, S, false),
    ("lack the service", |s| (s.fails, s.error) = (1.0, Some(Outcome::Unavailable)), S, true),
    ("hang", |s| s.silent = true, 500 * MS, false),
    ("hang, with a long timeout", |s| s.silent = true, 5 * S, false),
];

/// With 1,000 calls a second, `bad` of the servers break for 8 s, and then the first one recovers. Returns the % of the calls
/// that are lost after two seconds, and the seconds until the first server has 0.7 of its share.
fn outage(rule: Rule, bad: usize, servers: usize, (_, breaks, timeout, at_start): Fault) -> (f64, f64) {
    let mut w = World::new(rule, 1e3, 1, vec![Server::new(4, MS); servers], 50 * US, seed());
    let (from, to) = if at_start { (0, 8 * S) } else { (S, 9 * S) };
    w.config.timeout = timeout;
    w.at(from, move |w| w.servers[..bad].iter_mut().for_each(breaks));
    w.at(to, |w| w.start(0));
    w.run(to + 11 * S);
    let is_back = |t: &Ns| w.share(to + t * S..to + (t + 1) * S, 0..1) > 70.0 / (servers - bad + 1) as f64;
    (w.lost(from + 2 * S..to), (0..11).find(is_back).map_or(f64::INFINITY, |t| t as f64 + 1.0))
}

#[test]
fn one_healthy_server_is_enough_and_others_come_back() {
    for (rule, name, sizes) in [(P2c, "better of two", 2..=9), (Turns, "in turn", 4..=4), (Random, "at random", 4..=4)]
    {
        for fault in FAULTS {
            let cases = sizes.clone().flat_map(|servers| (1..servers).map(move |bad| (bad, servers)));
            let all: Vec<_> = cases.map(|(bad, servers)| outage(rule, bad, servers, fault)).collect();
            let (what, worst) = (fault.0, |of: fn(&(f64, f64)) -> f64| all.iter().map(of).fold(0.0, f64::max));
            bar(&format!("k of n {what}, {name}: most % lost"), worst(|case| case.0), ..=2.0);
            bar(&format!("k of n {what}, {name}: most seconds until one is back"), worst(|case| case.1), ..=10.0);
        }
    }
}

#[test]
fn a_failing_server_is_passed_over_however_slow_the_other_is() {
    for rule in [Turns, Random] {
        let mut w = World::new(rule, 1e3, 1, vec![Server::new(100, 50 * US); 2], 50 * US, seed());
        w.at(S, |w| (w.servers[0].fails, w.servers[1].slow) = (1.0, 600.0));
        w.run(9 * S);
        bar("one of two fails, the other is slow: % lost", w.lost(3 * S..8 * S), ..=0.5);
    }
}

#[test]
fn quick_errors_of_a_handler_neither_attract_nor_repel_calls() {
    let mut w = fleet(P2c, 1, 5, 5 * MS, 0.01);
    w.at(10 * S, |w| (w.servers[0].fails, w.servers[0].error) = (1.0, Some(Outcome::Rejected)));
    w.run(100 * S);
    bar("rejects: % of calls", w.share(10 * S..100 * S, 0..1), 12.0..=28.0);
}

#[test]
fn only_failures_of_several_keys_eject_a_server_from_a_ring() {
    let mut client = client::Client::new(2, 0, fastrand::Rng::with_seed(seed()));
    client.pick(Turns, 0, &[]);
    let ejects = |outcome, took, key| {
        let load = &client.links[0].load;
        let is_timed = load.begin();
        (0..took / (100 * MS)).for_each(|_| client.table.upkeep(1));
        load.end(is_timed, outcome, took, key);
        load.is_ejected()
    };
    assert!(!ejects(Outcome::Answered, 2 * S, 1) && !ejects(Outcome::Answered, MS, 1));
    assert!(!(0..100).any(|_| ejects(Outcome::Failed, MS, 1) || ejects(Outcome::Failed, S, 1)));
    assert!(ejects(Outcome::Failed, S, 2), "it hangs");
    assert!(!ejects(Outcome::Answered, MS, 3));
    assert_eq!((1..100).find(|key| ejects(Outcome::Unavailable, MS, *key)), Some(10));
}

#[test]
fn a_failing_server_attracts_no_calls_that_take_seconds() {
    let mut w = fleet(P2c, 1, 10, 3 * S, 0.5);
    w.servers[0].fails = 1.0;
    w.run(1000 * S);
    bar("fails, slow service: % of calls", w.share(20 * S..1000 * S, 0..1), ..=5.0);
}

#[test]
fn a_server_that_refuses_everything_does_not_use_up_the_retries() {
    bar("refuses: lost", broken(fleet(P2c, 1, 2, MS, 0.3), |s| s.limit = 0).failed(), ..=0.0);
}

#[test]
fn a_silent_server_costs_few_calls_and_comes_back() {
    for (clients, load, most) in [(1, 0.025, 10.0), (20, 0.25, 120.0)] {
        let w = broken(fleet(P2c, clients, 10, MS, load), |s| s.silent = true);
        bar(&format!("silent, {clients} clients: lost"), w.failed(), ..=most);
        bar(&format!("silent, {clients} clients: seconds until it is back"), w.back(12 * S, 0..1), ..=12.0);
    }
    bar("silent, in turn: lost", broken(fleet(Turns, 1, 10, MS, 0.025), |s| s.silent = true).failed(), ..=250.0);
    let mut w = fleet(P2c, 1, 10, MS, 0.025);
    w.config.hedge = 10 * MS;
    bar("silent, hedged: % of attempts", broken(w, |s| s.silent = true).share(3 * S..12 * S, 0..1), ..=0.5);
    let mut w = fleet(P2c, 1, 3, MS, 0.1);
    w.clients[0].links[0].near = true;
    bar("silent and near: lost", broken(w, |s| s.silent = true).failed(), ..=20.0);
}

#[test]
fn one_call_that_hangs_neither_hides_a_server_nor_is_forgotten() {
    let mut client = client::Client::new(2, 0, fastrand::Rng::with_seed(seed()));
    client.pick(Turns, 0, &[]);
    let load = &client.links[0].load;
    client.links.iter().for_each(|link| link.load.end(link.load.begin(), Outcome::Answered, 4 * MS, 0));
    let is_timed = load.begin();
    (0..10).for_each(|_| client.table.upkeep(1));
    load.end(is_timed, Outcome::Failed, S, 0);
    assert!(load.is_outlier());
    let _never_ends = load.begin();
    client.table.upkeep(10);
    (0..100).for_each(|_| load.end(load.begin(), Outcome::Answered, 4 * MS, 0));
    assert!(!load.is_outlier());
}

#[test]
fn bad_requests_put_no_server_out() {
    for bad in [0.5, 0.8] {
        let mut w = fleet(P2c, 1, 10, MS, 0.5);
        w.config.bad = bad;
        w.run(15 * S);
        bar(
            "bad requests: least part",
            (0..10).map(|s| w.share(S..15 * S, s..s + 1) / 10.0).fold(9.0, f64::min),
            0.95..,
        );
        let highest = w.clients[0].links.iter().filter_map(|link| link.load.rating()).max().unwrap();
        bar("bad requests: highest latency, seconds", highest.as_secs_f64(), ..=5.0);
    }
}

#[test]
fn weights_hold() {
    for (rule, load, most) in [(P2c, 0.8, 3.0), (Random, 0.05, 1.5)] {
        let servers = [1, 2, 5].map(|weight| Server::new(2 * weight, MS)).to_vec();
        let mut w = World::new(rule, load * 16e3, 1, servers, 50 * US, seed());
        w.clients[0].links.iter_mut().zip([1, 2, 5]).for_each(|(link, weight)| link.weight = weight);
        w.run((3e14 / w.config.rate) as Ns);
        let off = |s: usize, part: f64| 100.0 * (w.share(0..Ns::MAX, s..s + 1) / part - 1.0).abs();
        bar("weights: off by %", off(0, 12.5).max(off(1, 25.0)).max(off(2, 62.5)), ..=most);
    }
}

/// Twelve hosts have a server each, and some have ten clients. Returns the % of calls that stay on their host, and the p99.
fn near(hosts: usize, load: f64, is_known: bool) -> (f64, f64) {
    let rate = load * hosts as f64 * 2e5;
    let mut w = World::new(P2c, rate, hosts * 10, vec![Server::new(4, 20 * US); 12], 100 * US, seed());
    for (number, client) in w.clients.iter_mut().enumerate() {
        let own = &mut client.links[number / 10];
        (own.rtt, own.near) = (10 * US, is_known);
    }
    let end = (4e14 / rate) as Ns;
    w.run(end);
    w.attempts.retain(|a| a.at > end / 3);
    let stay = w.attempts.iter().filter(|a| w.calls[a.call].client / 10 == a.server).count();
    (100.0 * stay as f64 / w.attempts.len() as f64, w.took(end / 3..end, 0.99))
}

#[test]
fn calls_stay_near_until_that_server_is_loaded() {
    bar("near: % that stay", near(12, 0.3, true).0, 95.0..);
    bar("near and overloaded: p99 / without", near(3, 1.5, true).1 / near(3, 1.5, false).1, ..=1.2);
}

/// One server answers in 1 ms, and two in 20 ms. Returns the % that the quick one gets of single calls, and of a burst.
fn quick_one(is_near: bool) -> (f64, f64) {
    let servers = [MS, 20 * MS, 20 * MS].map(|service| Server::new(1000, service)).to_vec();
    let mut w = World::new(P2c, 10.0, 1, servers, 50 * US, seed());
    w.clients[0].links[0].near = is_near;
    w.at(100 * S, |w| (0..200).for_each(|_| w.call(0)));
    w.run(101 * S);
    (w.share(S..100 * S, 0..1), w.share(100 * S..100 * S + 1, 0..1))
}

#[test]
fn single_calls_stay_near_and_a_burst_also_goes_to_the_others() {
    let (single, burst) = quick_one(true);
    bar("near: % of single calls", single, 95.0..);
    bar("near: % of a burst", burst, 33.5..=95.0);
    bar("quick but not near: % of single calls", quick_one(false).0, ..=80.0);
}

#[test]
fn new_servers_get_their_part_at_once() {
    let mut w = fleet(P2c, 10, 20, MS, 0.3);
    w.at(0, |w| w.clients.iter_mut().for_each(|c| c.list(|s| s < 10)));
    w.at(3 * S, |w| w.clients.iter_mut().for_each(|c| c.list(|s| (5..15).contains(&s))));
    w.run(5 * S);
    bar("new list: lost", w.failed(), ..=0.0);
    bar("new list: part of the new servers", w.share(3 * S..4 * S, 10..20) / 50.0, 0.8..=1.2);
}

#[test]
fn restarts_in_turn_lose_nothing_after_a_goodbye_or_with_repeats() {
    let lost = |goodbye: Ns, repeat_all| {
        let mut w = fleet(P2c, 10, 5, MS, 0.5);
        w.config.repeat_all = repeat_all;
        for s in 0..5 {
            let at = S + s as Ns * 1500 * MS;
            w.at(at - goodbye, move |w| w.clients.iter_mut().for_each(|c| c.list(|other| other != s)));
            w.at(at, move |w| w.kill(s));
            w.at(at + 500 * MS, move |w| w.start(s));
            w.at(at + 500 * MS, move |w| w.clients.iter_mut().for_each(|c| c.list(|_| true)));
        }
        w.run(10 * S);
        w.failed()
    };
    bar("restarts with a goodbye: lost", lost(100 * MS, false), ..=0.0);
    bar("kills with repeats: lost", lost(0, true), ..=0.0);
    bar("kills without: lost", lost(0, false), 1.0..);
}

#[test]
fn overloaded_servers_that_refuse_late_calls_answer_all_they_can() {
    let good = |refuses| {
        let mut w = fleet(P2c, 20, 10, MS, 1.5);
        w.config.timeout = 50 * MS;
        w.servers.iter_mut().for_each(|s| s.refuses = refuses);
        w.run(3100 * MS);
        w.calls.iter().filter(|c| c.ok && (S..3 * S).contains(&c.at)).count() as f64 / 800.0
    };
    bar("overload: good answers in % of what is possible", good(0.5), 95.0..);
    bar("overload without refusals", good(0.0), ..=60.0);
}
