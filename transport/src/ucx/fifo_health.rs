//! Detects a worker's shared-memory receive queue that is blocked.
//!
//! All peers on the host write into one queue. A sender takes the next place, fills it and marks it as filled. If it is
//! killed in between, nobody will ever mark that place, and UCX (1.13 to 1.22) delivers none of the messages behind it,
//! whoever sent them.
//!
//! UCX has no call that reports this. What can be observed is that UCX says busy instead of arming, while no message
//! arrives over shared memory. That also happens for a moment while a sender writes, for longer while the system keeps
//! a sender from running, and for as long as a peer does not read our messages. So the queue stays in doubt for a
//! while. The doubt ends when the queue does something that a blocked one can't do.
//!
//! A worker with such a queue is replaced. A wrong suspicion costs an extra worker, but no connection.

use std::time::{Duration, Instant};

/// Silence only counts after this many looks, because the thread that looks may not have been running itself.
const LOOKS: u32 = 10;

/// Looks that follow each other faster than this do not count.
const APART: Duration = Duration::from_millis(1);

/// A message that arrives this long after the doubt began, and after enough looks, was not in the queue at that time.
const LATER: Duration = Duration::from_millis(100);

/// Whether messages over these lanes arrive through the shared-memory queue. A failed endpoint has lost its lanes, so
/// this is unknown.
pub(crate) fn over_memory(lanes: &str) -> bool {
    ["posix", "sysv", "xpmem"].iter().any(|name| lanes.contains(name))
}

/// The result of a look at the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The queue is not blocked.
    Free,
    /// The queue may be blocked: it holds messages, and has delivered none for this time. Zero until there were enough
    /// looks.
    Silent(Duration),
}

/// A doubt about one receive queue.
#[derive(Debug)]
pub(crate) struct Doubt {
    began: Instant,
    looks: u32,
    last: Instant,
    /// Since when no message has arrived, and how many looks there were since then.
    silent: (Instant, u32),
    /// How many messages had arrived at the last look.
    heard: u64,
}

impl Doubt {
    /// Begins a doubt about a queue that holds messages. `heard` is how many have arrived over shared memory so far.
    pub(crate) fn new(now: Instant, heard: u64) -> Self {
        Self { began: now, looks: 0, last: now, silent: (now, 0), heard }
    }

    /// How long the doubt has lasted.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.began)
    }

    /// Looks at the queue again. `unread` says whether it holds messages, and `heard` how many have arrived so far.
    pub(crate) fn look(&mut self, now: Instant, unread: bool, heard: u64) -> Verdict {
        if !unread {
            return Verdict::Free;
        }
        if now.saturating_duration_since(self.last) >= APART {
            self.last = now;
            self.looks = self.looks.saturating_add(1);
            self.silent.1 = self.silent.1.saturating_add(1);
        }
        if heard != self.heard {
            if self.looks > LOOKS && self.age(now) >= LATER {
                return Verdict::Free;
            }
            self.heard = heard;
            self.silent = (now, 0);
        }
        let (since, looks) = self.silent;
        Verdict::Silent(if looks < LOOKS { Duration::ZERO } else { now.saturating_duration_since(since) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_memory_lanes_are_recognised() {
        for lanes in ["posix", "sysv+tcp/lo", "self+posix+cma", "xpmem"] {
            assert!(over_memory(lanes), "{lanes}");
        }
        for lanes in ["", "tcp/eth0", "rc_verbs/rxe0:1+ud_verbs/rxe0:1", "cma", "cm+tcp/lo"] {
            assert!(!over_memory(lanes), "{lanes}");
        }
    }

    const STEP: Duration = Duration::from_millis(2);

    #[test]
    fn an_empty_queue_is_not_blocked() {
        let now = Instant::now();
        let mut doubt = Doubt::new(now, 7);
        assert_eq!(doubt.look(now + STEP, true, 7), Verdict::Silent(Duration::ZERO));
        assert_eq!(doubt.look(now + 2 * STEP, false, 7), Verdict::Free);
    }

    #[test]
    fn silence_counts_from_the_last_message_and_only_after_enough_looks() {
        let now = Instant::now();
        let mut doubt = Doubt::new(now, 0);
        // A thread that was not running for a second has looked only once.
        let late = now + Duration::from_secs(1);
        assert_eq!(doubt.look(late, true, 0), Verdict::Silent(Duration::ZERO));
        for _ in 0..1000 {
            assert_eq!(doubt.look(late, true, 0), Verdict::Silent(Duration::ZERO), "no time has passed");
        }
        for n in 1..LOOKS - 1 {
            assert_eq!(doubt.look(late + n * APART, true, 0), Verdict::Silent(Duration::ZERO));
        }
        let at = late + (LOOKS - 1) * APART;
        assert_eq!(doubt.look(at, true, 0), Verdict::Silent(at - now));
    }

    #[test]
    fn earlier_messages_do_not_prove_that_the_queue_works() {
        let now = Instant::now();
        let mut doubt = Doubt::new(now, 0);
        assert_eq!(doubt.look(now + STEP, true, 40), Verdict::Silent(Duration::ZERO));
        for n in 2..=LOOKS + 1 {
            let at = now + n * STEP;
            let silent = if n > LOOKS { at - (now + STEP) } else { Duration::ZERO };
            assert_eq!(doubt.look(at, true, 40), Verdict::Silent(silent), "look {n}");
        }
        // The same is true for a thread that could not look earlier.
        let mut slow = Doubt::new(now, 0);
        assert_eq!(slow.look(now + Duration::from_secs(3), true, 40), Verdict::Silent(Duration::ZERO));
    }

    #[test]
    fn a_later_message_proves_that_the_queue_works() {
        let now = Instant::now();
        let mut doubt = Doubt::new(now, 0);
        for n in 1..=60 {
            let _ = doubt.look(now + n * STEP, true, 0);
        }
        assert_eq!(doubt.look(now + 61 * STEP, true, 1), Verdict::Free);
    }
}
