//! Limits the proofs that a server runs over silent paths for clients that require RDMA.
//!
//! Such clients retry every second, and each failed proof keeps its endpoint and its share of locked memory for half a minute. The
//! channels of one process share their retries, but only the server can make separate processes share theirs.
//!
//! A *suspect* is a path whose last proof was silent. The suspects that end at the same ports of the server take turns, and the server
//! tells the other clients that their proof has failed. When a suspect answers, the link may be back for all, so all are forgotten.
//! A path that has not failed is never refused, and its success says nothing about the suspects, whose own links may be broken.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::{Rail, Topology, search::hash};

/// The suspects of a port take turns once they have had this many silent proofs together.
const TOLERATED: u32 = 16;

/// The length of a turn. It is just below the second in which a process retests a path, so that a lone process is never refused.
const TURN: Duration = Duration::from_millis(900);

/// A suspect waits for its turn for this long after a refusal. Its clients come back sooner.
const WAITING: Duration = Duration::from_secs(3);

/// A suspect needs no turn if its last proof is this old. That proof's endpoint is gone, so any number of broken hosts delay no other
/// for longer, and each holds only what one connection would.
const LONGEST_WAIT: Duration = Duration::from_secs(30);

/// A suspect is forgotten if its last proof is this old.
const FORGOTTEN: Duration = Duration::from_secs(60);

/// The most suspects to remember, because clients choose their ports. Further paths are not limited.
const MAX_SUSPECTS: usize = 4096;

/// Identifies a path by hashes of the ports on each side. All processes of a host have the same ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathId {
    server: u64,
    client: u64,
}

impl PathId {
    pub fn new(topology: &Topology, rails: &[Rail]) -> Self {
        let side = |end: usize| hash(rails.iter().map(|rail| topology.ends(*rail)[end]).map(|it| (&it.name, it.gid)));
        Self { client: side(0), server: side(1) }
    }
}

#[derive(Debug)]
struct Suspect {
    silent_proofs: u32,
    /// When a proof last began or failed.
    tried: Instant,
    last_turn: Option<Instant>,
    refused: Option<Instant>,
}

/// The suspects of a server's process, by the server's ports and then by the client's.
#[derive(Debug, Default)]
pub struct Throttle(BTreeMap<u64, BTreeMap<u64, Suspect>>);

impl Throttle {
    /// Returns true if a proof over `path` may begin.
    pub fn admit(&mut self, path: PathId, now: Instant) -> bool {
        self.forget(now);
        let Some(suspects) = self.0.get_mut(&path.server) else { return true };
        let Some(mut own) = suspects.remove(&path.client) else { return true };

        let is_recent = |at: Option<Instant>, span: Duration| at.is_some_and(|at| now < at + span);
        let silent_proofs = suspects.values().map(|other| other.silent_proofs).sum::<u32>() + own.silent_proofs;
        let waiting = suspects.values().filter(|other| is_recent(other.refused, WAITING)).count() as u32;
        // A host with many processes asks most often, so it must leave a turn for each suspect that waits.
        let has_turn = !is_recent(own.last_turn, TURN * (1 + waiting))
            && !suspects.values().any(|other| is_recent(other.last_turn, TURN));

        if has_turn {
            own.last_turn = Some(now);
        }
        let is_admitted = has_turn || silent_proofs < TOLERATED || now >= own.tried + LONGEST_WAIT;
        if is_admitted {
            own.tried = now;
        } else {
            own.refused = Some(now);
        }
        suspects.insert(path.client, own);
        is_admitted
    }

    /// Notes that a client has waited in vain for a proof over `path`, of which nothing has arrived.
    pub fn note_silence(&mut self, path: PathId, now: Instant) {
        self.forget(now);
        if let Some(suspect) = self.0.get_mut(&path.server).and_then(|suspects| suspects.get_mut(&path.client)) {
            suspect.silent_proofs = TOLERATED.min(suspect.silent_proofs + 1);
            suspect.tried = now;
        } else if self.0.values().map(BTreeMap::len).sum::<usize>() < MAX_SUSPECTS {
            let suspect = Suspect { silent_proofs: 1, tried: now, last_turn: None, refused: None };
            self.0.entry(path.server).or_default().insert(path.client, suspect);
        }
    }

    /// Notes that a probe has arrived over `path`.
    pub fn note_arrival(&mut self, path: PathId) {
        if self.0.get(&path.server).is_some_and(|suspects| suspects.contains_key(&path.client)) {
            self.0.remove(&path.server);
        }
    }

    fn forget(&mut self, now: Instant) {
        self.0.retain(|_, suspects| {
            suspects.retain(|_, suspect| now < suspect.tried + FORGOTTEN);
            !suspects.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(client: u64) -> PathId {
        PathId { server: 0, client }
    }

    #[test]
    fn only_suspects_are_refused_and_only_their_answer_ends_that() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for client in 0..TOLERATED {
            assert!(throttle.admit(path(0), now));
            throttle.note_silence(path(client.into()), now);
        }
        assert!(!throttle.admit(path(1), now));
        assert!(throttle.admit(path(99), now) && throttle.admit(PathId { server: 1, client: 1 }, now));

        throttle.note_arrival(path(99));
        assert!(!throttle.admit(path(1), now));
        throttle.note_arrival(path(0));
        assert!(throttle.admit(path(1), now));
    }

    #[test]
    fn suspects_are_limited_and_forgotten() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        (0..=MAX_SUSPECTS as u64).for_each(|client| throttle.note_silence(path(client), now));
        assert_eq!(throttle.0[&0].len(), MAX_SUSPECTS);
        assert!(throttle.admit(path(0), now + FORGOTTEN) && throttle.0.is_empty());
    }
}
