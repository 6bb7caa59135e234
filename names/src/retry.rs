//! When to try again after a failure. Watches, registrations and candidates of all name services follow this one policy.
//!
//! A *round* tries each host and address once, without a pause. The pause after a round that has failed doubles each time, and up to
//! half of it is left out at random, so that clients which have failed together do not return together.

use std::time::Duration;

use ucrpc_rpc::client::Backoff;

const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// The longest pause, and so the time in which all clients notice that a name service is back.
pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(3);

/// The longest pause after a refusal. Checking a password takes the host a tenth of a second, and waiting seldom helps.
const MAX_PAUSE_IF_REFUSED: Duration = Duration::from_secs(30);

/// Why a request has failed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// The answer is an error or cannot be used.
    #[default]
    Other,
    /// There is no connection, or the host or its proxy says that the service is unavailable.
    Down,
    /// The host has taken the connection, and the request has timed out.
    Silent,
    /// The host does not accept the login, the token or the certificate.
    Refused,
}

/// The failures since the last success.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    /// The failed attempts of the current round.
    attempts: usize,
    /// The failed rounds.
    rounds: u32,
    /// The failed rounds that have ended with a refusal.
    refusals: u32,
}

impl Retries {
    pub(crate) fn rounds(&self) -> u32 {
        self.rounds
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.attempts == 0 && self.rounds == 0
    }

    /// Counts a failure. If that ends a round of `round` attempts, returns the pause, which only a refusal makes longer than `max`.
    pub(crate) fn fail(&mut self, trouble: Trouble, round: usize, max: Duration) -> Option<Duration> {
        self.attempts += 1;
        if self.attempts < round {
            return None;
        }

        (self.attempts, self.rounds) = (0, self.rounds.saturating_add(1));
        let (max, count) = if trouble == Trouble::Refused {
            self.refusals = self.refusals.saturating_add(1);
            (MAX_PAUSE_IF_REFUSED, self.refusals)
        } else {
            (max, self.rounds)
        };
        Some(Backoff { first: FIRST_PAUSE, max, jitter: 0.5 }.delay(count))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn only_whole_rounds_are_followed_by_pauses_which_grow_and_differ() {
        let (mut retries, mut longest) = (Retries::default(), BTreeSet::new());
        for round in 0..20 {
            let mut fail = || retries.fail(Trouble::Down, 3, MAX_PAUSE);
            assert_eq!([fail(), fail()], [None, None]);

            let (pause, whole) = (fail().unwrap(), (FIRST_PAUSE * (1 << round)).min(MAX_PAUSE));
            assert!((whole / 2..=whole).contains(&pause), "round {round}: {pause:?}");
            longest.extend((whole == MAX_PAUSE).then_some(pause));
        }
        assert!(longest.len() > 10, "{longest:?}");

        // A token that expires just after a long outage must not cost 30 s.
        let pauses: Vec<_> = (0..12).filter_map(|_| retries.fail(Trouble::Refused, 1, MAX_PAUSE)).collect();
        assert!(pauses[0] <= FIRST_PAUSE && pauses[11] >= MAX_PAUSE_IF_REFUSED / 2, "{pauses:?}");
    }
}
