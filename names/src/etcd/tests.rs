//! Seeded properties of the parsers on which an election relies.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use fastrand::Rng;
use serde_json::{Value, json};

use super::{Foreign, Keys, Selection};
use crate::lease::{Lease, Renewal};

const SEEDS: u64 = 200;

/// A positive number with any count of digits, so that neither a float nor the order of texts would get it right.
fn number(rng: &mut Rng) -> i64 {
    (rng.i64(0..) >> rng.u32(..63)).max(1)
}

fn pair(key: &str, revision: u64, port: u16) -> Value {
    let value = BASE64_STANDARD.encode(format!("tcp://127.0.0.1:{port}"));
    json!({ "key": key, "value": value, "create_revision": revision.to_string() })
}

#[test]
fn a_read_and_a_watch_both_find_the_candidate_that_entered_first() {
    for seed in 0..SEEDS {
        let mut rng = Rng::with_seed(seed);
        let mut revision = number(&mut rng).unsigned_abs();
        let mut watched = Keys::default();
        // The key, the creation revision and the port of each candidate, in the order in which they have entered.
        let mut queue: Vec<(String, u64, u16)> = Vec::new();

        for port in 1..20 {
            revision += rng.u64(1..3);
            let key = BASE64_STANDARD.encode(format!("meta/{:x}", rng.u8(..5)));
            let event = match queue.iter().position(|(known, ..)| *known == key) {
                Some(at) if rng.bool() => json!({ "type": "DELETE", "kv": { "key": queue.remove(at).0 } }),
                Some(at) => {
                    queue[at].2 = port;
                    json!({ "kv": pair(&key, queue[at].1, port) })
                }
                None => {
                    queue.push((key.clone(), revision, port));
                    json!({ "kv": pair(&key, revision, port) })
                }
            };
            assert!(watched.apply(json!({ "result": { "events": [event] } }).to_string().as_bytes()).unwrap());

            let by_key: BTreeMap<_, _> = queue.iter().map(|(key, at, port)| (key, pair(key, *at, *port))).collect();
            let range = json!({ "header": { "revision": "1" }, "kvs": by_key.values().collect::<Vec<_>>() });
            let (read, _) = Keys::of_range(range.to_string().as_bytes()).unwrap();

            for keys in [&read, &watched] {
                for (place, (key, created, _)) in queue.iter().enumerate() {
                    assert_eq!(keys.token_of_leader(key), (place == 0).then_some(*created), "seed {seed}");
                }
                let listed = keys.list(Selection::Leader).unwrap_or_default();
                let ports = listed.iter().map(|leader| leader.address.host_port().unwrap().port);
                assert!(ports.eq(queue.first().map(|first| first.2)), "seed {seed}");
            }
        }
    }
}

#[test]
fn the_oldest_key_that_is_no_candidates_is_found() {
    let foreign = |keys: &[(&str, i64)]| {
        let pair = |(&(key, lease), revision): (&(&str, i64), u64)| {
            let key = BASE64_STANDARD.encode(key);
            json!({ "key": key, "lease": lease.to_string(), "create_revision": revision.to_string() })
        };
        let kvs: Vec<_> = keys.iter().zip(1..).map(pair).collect();
        let range = json!({ "header": { "revision": "9" }, "kvs": kvs });
        Keys::of_range(range.to_string().as_bytes()).unwrap().0.foreign("meta")
    };
    let named = |key: &str, is_first| Some(Foreign { key: key.to_owned(), is_first });

    assert_eq!(foreign(&[("meta/1f", 31), ("meta/a0", 160)]), None);
    assert_eq!(foreign(&[("meta/1f", 31), ("meta/z", 7), ("meta/config", 0)]), named("meta/z", false));
    for (key, lease) in [("meta/1f", 0), ("meta/shard1/1f", 31), ("meta/", 31)] {
        assert_eq!(foreign(&[(key, lease), ("meta/a0", 160)]), named(key, true));
    }
}

#[test]
fn leases_are_read_exactly_and_a_damaged_answer_renews_nothing() {
    for seed in 0..SEEDS {
        let mut rng = Rng::with_seed(seed);
        let [id, ttl, term] = [(); 3].map(|()| number(&mut rng));
        let header = json!({ "revision": "1", "raft_term": term.to_string() });
        let grant = |ttl: Value| json!({ "header": header, "ID": id.to_string(), "TTL": ttl });
        let renewal = |ttl: Value| json!({ "result": grant(ttl) }).to_string().into_bytes();

        let lease: Lease = crate::json::parse(grant(ttl.to_string().into()).to_string().as_bytes()).unwrap();
        assert_eq!(lease.id, id, "seed {seed}");

        let mut answer = renewal(ttl.to_string().into());
        let read = Renewal::parse(&answer).unwrap().unwrap();
        assert_eq!([read.ttl().as_secs(), read.header.raft_term], [ttl, term].map(i64::unsigned_abs), "seed {seed}");

        // The gateway leaves out the time of a lease that is gone.
        let without = json!({ "result": { "header": header, "ID": id.to_string() } }).to_string().into_bytes();
        for gone in [without, renewal("0".into()), renewal((-ttl).to_string().into())] {
            assert!(Renewal::parse(&gone).unwrap().is_none(), "seed {seed}");
        }

        let at = rng.usize(..answer.len());
        let failure = json!({ "error": grant(ttl.to_string().into()) }).to_string().into_bytes();
        for damaged in [answer[..at].to_vec(), failure, renewal(Value::Null), renewal(format!("{ttl}{:019}", 0).into())]
        {
            assert!(Renewal::parse(&damaged).is_err(), "seed {seed}");
        }

        answer[at] = rng.u8(..);
        assert_eq!(crate::__private::parse_with_all(&answer), 0, "seed {seed}");
    }
}
