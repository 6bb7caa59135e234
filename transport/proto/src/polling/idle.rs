//! The one policy that decides whether a wait spins, for a dispatcher's thread (`spin.rs`), for callers (`wait.rs`) and for Python.
//!
//! Spinning must prove that it pays. Where client and server share a core, each of them spins while the other one waits for that
//! core. So after a few waits in a row that spun for nothing, a pause begins, in which waits do not spin. After it, a single miss
//! begins a longer one. `recovery.rs` keeps the pauses of two sides from causing each other.

/// After this many misses in a row, a pause begins.
pub const MISSES: u32 = 4;

/// How many waits the first pause of a thread or a caller lasts.
pub const FIRST_PAUSE: u32 = 64;

/// How pauses grow. That depends on what a miss costs.
#[derive(Debug)]
pub struct Pauses {
    first: u32,
    factor: u32,
    longest: u32,
    /// After so many hits, the next pause is short again.
    reset_after: u32,
}

/// A miss costs a dispatcher's thread only the time that it has spun.
pub const OF_THREAD: Pauses = Pauses { first: FIRST_PAUSE, factor: 2, longest: 1024, reset_after: 1 };

/// A miss can cost a caller a whole time slice of the scheduler.
pub(crate) const OF_CALLERS: Pauses = Pauses { first: FIRST_PAUSE, factor: 4, longest: 16_384, reset_after: 64 };

/// In Python, a wait that does not spin releases the GIL, which costs 5 ms next to a thread that computes. So pauses begin short.
const OF_BACKOFF: Pauses = Pauses { first: 1, ..OF_THREAD };

/// What earlier waits have shown.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpinPolicy {
    misses: u32,
    hits: u32,
    last_pause: u32,
}

impl SpinPolicy {
    /// Notes a wait that has found work by spinning.
    #[inline]
    pub fn hit(&mut self) {
        self.misses = 0;
        self.hits = self.hits.saturating_add(1);
    }

    /// Notes a wait that has spun for nothing. Returns the length of a pause, if one begins.
    pub fn miss(&mut self, pauses: &Pauses) -> Option<u32> {
        self.misses += 1;
        (self.misses >= MISSES).then(|| self.pause(pauses))
    }

    /// Begins a pause, and returns its length.
    pub fn pause(&mut self, pauses: &Pauses) -> u32 {
        let longer = if self.hits < pauses.reset_after { self.last_pause * pauses.factor } else { 0 };
        *self = Self { misses: MISSES, hits: 0, last_pause: longer.clamp(pauses.first, pauses.longest) };
        self.last_pause
    }

    /// The misses since the last hit. It is [`MISSES`] if a pause has begun since then.
    pub fn misses(&self) -> u32 {
        self.misses
    }
}

/// Applies the policy with pauses that begin short. It serves `extended_spin.rs`, and the waits of one of Python's threads,
/// whose peer may need the same core or the GIL.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpinBackoff {
    policy: SpinPolicy,
    /// How many of the next waits do not spin.
    pause: u32,
}

impl SpinBackoff {
    /// Returns true if this wait should spin. Call [`Self::note`] then.
    #[inline]
    pub fn allows(&mut self) -> bool {
        let allows = self.pause == 0;
        self.pause = self.pause.saturating_sub(1);
        allows
    }

    /// Notes how a spin has ended.
    #[inline]
    pub fn note(&mut self, has_found_work: bool) {
        if has_found_work {
            self.policy.hit();
        } else if let Some(pause) = self.policy.miss(&OF_BACKOFF) {
            self.pause = pause;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spins(backoff: &mut SpinBackoff, waits: usize, finds_work: bool) -> usize {
        let mut count = 0;
        for _ in 0..waits {
            if backoff.allows() {
                backoff.note(finds_work);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn a_few_slow_calls_cost_python_few_spins_and_many_make_them_rare() {
        let mut backoff = SpinBackoff::default();
        assert_eq!(spins(&mut backoff, 6, false), 5);
        assert_eq!(spins(&mut backoff, 100, true), 98);
        assert!(spins(&mut backoff, 10_000, false) < 25);
        assert!(spins(&mut backoff, 2024, true) >= 1000);
    }
}
