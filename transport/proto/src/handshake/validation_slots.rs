//! Limits the proofs that a dispatcher runs at once for its clients.
//!
//! Making an endpoint blocks a dispatcher, on some cards for many milliseconds. If it made those of a whole job in one turn, it would
//! answer neither calls nor probes meanwhile. So each proof needs a place, and clients wait for one in the order of their arrival.
//!
//! A place expires soon, and its proof goes on without it. Such a proof waits for a slow client or a broken path, and makes no work.
//!
//! Clients wait instead of being refused, because only channels would come back. A refused byte stream would stay on TCP.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// Each may hold a probe of 256 KiB.
const MAX_PLACES: usize = 64;

/// There is no further place once the endpoints of the running proofs have taken this long together.
const MAX_COST: Duration = Duration::from_millis(100);

/// How long a place lasts, without the time in which the dispatcher makes other endpoints.
const LEASE: Duration = Duration::from_millis(100);

struct Place<K> {
    client: K,
    cost: Duration,
    until: Instant,
}

/// What the first client in the queue waits for.
#[derive(Debug, PartialEq, Eq)]
pub enum Next<K> {
    Nobody,
    /// There is a place for it.
    Client(K),
    Expiry(Instant),
}

pub struct Places<K> {
    taken: Vec<Place<K>>,
    /// `max_handshakes` limits them.
    waiting: VecDeque<K>,
}

impl<K: Copy + Eq> Places<K> {
    pub fn new() -> Self {
        Self { taken: Vec::new(), waiting: VecDeque::new() }
    }

    /// Queues a client that is not queued yet. Returns true if it is first in line and a place is [free](Self::take).
    pub fn ask(&mut self, client: K, now: Instant) -> bool {
        if !self.waiting.contains(&client) {
            self.waiting.push_back(client);
        }
        self.next(now) == Next::Client(client)
    }

    /// Gives a client its place. `cost` is the time that its endpoint has just taken.
    pub fn take(&mut self, client: K, cost: Duration, now: Instant) {
        self.leave(client);
        self.taken.iter_mut().for_each(|place| place.until += cost);
        self.taken.push(Place { client, cost, until: now + LEASE });
    }

    /// Returns true if the client has had a place, or has waited for one.
    pub fn leave(&mut self, client: K) -> bool {
        let before = self.taken.len() + self.waiting.len();
        self.taken.retain(|place| place.client != client);
        self.waiting.retain(|waiting| *waiting != client);
        self.taken.len() + self.waiting.len() < before
    }

    pub fn next(&mut self, now: Instant) -> Next<K> {
        let Some(&first) = self.waiting.front() else { return Next::Nobody };
        self.taken.retain(|place| now < place.until);

        let cost: Duration = self.taken.iter().map(|place| place.cost).sum();
        if self.taken.len() < MAX_PLACES && cost < MAX_COST {
            return Next::Client(first);
        }
        Next::Expiry(self.taken[0].until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_endpoints_get_fewer_places_and_silent_clients_lose_theirs() {
        for (cost, at_once) in [(0, MAX_PLACES), (10, 10), (500, 1)] {
            let cost = Duration::from_millis(cost);
            let mut places = Places::new();
            let mut now = Instant::now();

            for client in 0..300 {
                assert_eq!(places.ask(client, now), client < at_once);
                if client < at_once {
                    now += cost;
                    places.take(client, cost, now);
                }
            }
            assert_eq!(places.next(now), Next::Expiry(now + LEASE));

            assert!(places.leave(0) && places.leave(at_once) && !places.leave(0));
            assert!(!places.ask(299, now) && places.ask(at_once + 1, now));
            places.take(at_once + 1, cost, now + cost);

            assert!(!places.ask(at_once + 2, now + cost));
            assert!(places.ask(at_once + 2, now + cost + LEASE));
        }
    }
}
