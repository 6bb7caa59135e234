//! Lets a wait spin beyond its budget while an RDMA card moves bytes for the loop. The end of such a transfer can be foreseen, and a
//! sleep would add a wake-up to it on both sides.
//!
//! Each byte counts once, so a transfer that its peer never fetches extends only one wait.
//!
//! A transfer that would outlast the longest extension gets none, because spinning through it costs much CPU time and gains little.

use std::time::Duration;

use super::idle::SpinBackoff;

/// The most that a budget grows by. Beyond this, a wake-up is a small part of the transfer's time.
pub(crate) const MAX_EXTENSION: Duration = Duration::from_micros(100);

/// What a card of 100 Gb/s moves. A quicker one ends the wait earlier, and with a much slower one an extended spin becomes rare.
const BYTES_PER_US: usize = 12_500;

/// What becomes of a wait that has used up its budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Spin,
    /// The wait ends next to a running transfer, which does not show whether spinning pays for other waits.
    Excused,
    Miss,
}

#[derive(Debug, Default)]
pub(crate) struct ExtendedSpin {
    /// What the current wait has got.
    granted: Option<Duration>,
    /// The extended spin has pauses of its own.
    backoff: SpinBackoff,
}

impl ExtendedSpin {
    /// Judges a wait that has spun for `waited`, which is at least its `budget`. `new_bytes` returns the bytes in flight that no
    /// earlier wait has asked for.
    #[cold]
    pub(crate) fn judge(&mut self, waited: Duration, budget: Duration, new_bytes: impl FnOnce() -> usize) -> Verdict {
        let granted = match self.granted {
            Some(granted) => granted,
            None => {
                let wire_time = Duration::from_micros((new_bytes() / BYTES_PER_US) as u64);
                if wire_time.is_zero() || budget.is_zero() {
                    return Verdict::Miss;
                }
                if wire_time >= budget + MAX_EXTENSION || !self.backoff.allows() {
                    return Verdict::Excused;
                }
                *self.granted.insert(wire_time.min(MAX_EXTENSION))
            }
        };
        if waited < budget + granted {
            return Verdict::Spin;
        }

        self.granted = None;
        self.backoff.note(false);
        Verdict::Excused
    }

    /// Returns true if the current wait spins beyond its budget.
    #[inline]
    pub(crate) fn is_granted(&self) -> bool {
        self.granted.is_some()
    }

    /// Notes that work has ended the current wait.
    #[inline]
    pub(crate) fn found_work(&mut self) {
        if self.granted.take().is_some() {
            self.backoff.note(true);
        }
    }

    /// Ends the current wait without judging it.
    #[inline]
    pub(crate) fn end(&mut self) {
        self.granted = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: Duration = Duration::from_micros(50);
    const MIB: usize = 1 << 20;

    /// How many microseconds a wait that finds nothing spins for, and how it ends.
    fn wait(extended_spin: &mut ExtendedSpin, mut bytes: usize) -> (u64, Verdict) {
        let judge = |us| (us, extended_spin.judge(Duration::from_micros(us), BUDGET, || std::mem::take(&mut bytes)));
        (50..).map(judge).find(|(_, verdict)| *verdict != Verdict::Spin).unwrap()
    }

    #[test]
    fn the_budget_grows_by_the_wire_time_unless_the_transfer_would_outlast_the_limit() {
        use Verdict::{Excused, Miss};

        let waits =
            [0, 64, 256 << 10, MIB, 3 * MIB / 2, 2 * MIB].map(|bytes| wait(&mut ExtendedSpin::default(), bytes));
        assert_eq!(waits, [(50, Miss), (50, Miss), (70, Excused), (133, Excused), (150, Excused), (50, Excused)]);
        assert_eq!(ExtendedSpin::default().judge(BUDGET, Duration::ZERO, || MIB), Miss);
    }

    #[test]
    fn overtime_becomes_rare_on_a_slow_card_and_comes_back_when_it_pays() {
        let mut extended_spin = ExtendedSpin::default();
        let waits: Vec<_> = (0..10_000).map(|_| wait(&mut extended_spin, MIB)).collect();
        assert!(waits.iter().all(|(_, verdict)| *verdict == Verdict::Excused));
        assert!(waits.iter().filter(|(us, _)| *us > 50).count() < 25);

        let pays = |_: &u32| {
            let spins = extended_spin.judge(BUDGET, BUDGET, || MIB) == Verdict::Spin;
            extended_spin.found_work();
            spins
        };
        assert!((0..2024).filter(pays).count() >= 1000);
    }
}
