//! Brings two sides that both sleep back to spinning.
//!
//! Where a wake-up takes longer than the budget, as in a busy virtual machine, each side's spin misses because the other one sleeps.
//! Their [pauses](super::idle) end at different times, so neither would ever see a quick peer again. Two rules prevent that, and both
//! apply only while waits follow each other closely:
//!
//! - A pause lasts about [`SHORT_PAUSE`] at most.
//! - Now and then, a side makes a *trial* that outlasts two such pauses. In it, a wait may spin through the peer's wake-up.
//!
//! So the peer finds a quick partner when its pause ends. If the peer is really slow, trials become rare. Each rule then costs less than
//! a hundredth of a core. All times are multiples of the budget, which is 50 us by default.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use super::{
    extended_spin::{ExtendedSpin, Verdict},
    idle::FIRST_PAUSE,
};

/// The longest wait of a trial. Waits that are further apart on average do not come from a caller in a loop.
/// A single longer one does not end the trial, because a busy host delays a few wake-ups by milliseconds.
pub(crate) const LONGEST_WAIT: u32 = 8;

const SHORT_PAUSE: u32 = 160;
const TRIAL: u32 = 400;

/// The backoff after a trial grows fourfold between these.
const FIRST_BACKOFF: u32 = 250;
const MAX_BACKOFF: u32 = 64_000;

/// After so many waits in a row that needed no trial, the backoff is forgotten.
const RECOVERED: u32 = 64;

/// The last wait that has used up its budget.
#[derive(Debug, Clone, Copy)]
struct Late {
    at: Instant,
    /// The length of the pause that has followed it.
    skipped: u32,
    /// How many waits fit into a short pause. `None` if they do not follow each other closely.
    short_pause: Option<u32>,
}

#[derive(Debug, Clone, Copy)]
struct Trial {
    ends: Instant,
    backoff: u32,
}

/// Decides about the waits of one loop that have used up their budget.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    extended_spin: ExtendedSpin,
    last: Option<Late>,
    /// The current trial, or the last one.
    trial: Option<Trial>,
    /// How the current wait would have ended without the trial.
    suspended: Option<Verdict>,
    timely: u32,
}

impl Recovery {
    /// Judges a wait as [`ExtendedSpin::judge`] does, unless it belongs to a trial.
    #[cold]
    pub(crate) fn judge(
        &mut self,
        now: Instant,
        waited: Duration,
        budget: Duration,
        new_bytes: impl FnOnce() -> usize,
    ) -> Verdict {
        let verdict = match self.suspended.take() {
            Some(verdict) => verdict,
            None => match self.extended_spin.judge(waited, budget, new_bytes) {
                Verdict::Spin => return Verdict::Spin,
                verdict => {
                    self.on_late(now, budget);
                    verdict
                }
            },
        };

        if waited >= budget * LONGEST_WAIT || self.trial.is_none_or(|trial| now >= trial.ends) {
            return verdict;
        }

        self.suspended = Some(verdict);
        Verdict::Spin
    }

    /// Begins a trial, if one is due.
    fn on_late(&mut self, now: Instant, budget: Duration) {
        let interval = self.last.map(|last| now.saturating_duration_since(last.at) / (last.skipped + 1));
        let interval = interval.filter(|interval| *interval < budget * LONGEST_WAIT);
        let short_pause = interval.map(|interval| (budget * SHORT_PAUSE).div_duration_f32(interval) as u32);
        self.last = Some(Late { at: now, skipped: 0, short_pause });

        if std::mem::take(&mut self.timely) >= RECOVERED {
            self.trial = None;
        }
        if interval.is_some() && self.trial.is_none_or(|last| now >= last.ends + budget * last.backoff) {
            let backoff = self.trial.map_or(FIRST_BACKOFF, |last| MAX_BACKOFF.min(4 * last.backoff));
            self.trial = Some(Trial { ends: now + budget * TRIAL, backoff });
        }
    }

    /// Returns the length of a pause that the last verdict has begun.
    pub(crate) fn shorten(&mut self, pause: u32) -> u32 {
        let Some(last) = &mut self.last else { return pause };
        last.skipped = last.short_pause.map_or(pause, |short| pause.min(short.max(FIRST_PAUSE)));
        last.skipped
    }

    /// Returns true if the current wait spins beyond its budget.
    #[inline]
    pub(crate) fn is_extended(&self) -> bool {
        self.extended_spin.is_granted() || self.suspended.is_some()
    }

    /// Notes that work has ended the current wait.
    #[inline]
    pub(crate) fn found_work(&mut self) {
        self.extended_spin.found_work();
        self.suspended = None;
        self.timely = self.timely.saturating_add(1);
    }

    /// Ends the current wait without judging it.
    #[inline]
    pub(crate) fn end(&mut self) {
        self.extended_spin.end();
        self.suspended = None;
    }
}
