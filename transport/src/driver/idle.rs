//! The one policy that decides whether a wait spins, for a dispatcher's thread (`spin.rs`) and for callers (`waits.rs`).
//!
//! Spinning must prove that it pays. Where client and server share a core, each of them spins while the other one waits for that
//! core. So after a few waits in a row that spun for nothing, a pause begins, in which waits do not spin. After it, a single miss
//! begins a longer one.

/// After this many misses in a row, a pause begins.
pub(super) const MISSES: u32 = 4;

/// How many waits the first pause lasts.
pub(super) const FIRST_PAUSE: u32 = 64;

/// How pauses grow. That depends on what a miss costs.
#[derive(Debug)]
pub(super) struct Pauses {
    factor: u32,
    longest: u32,
    /// After so many hits, the next pause is short again.
    reset_after: u32,
}

/// A miss costs a dispatcher's thread only the time that it has spun.
pub(super) const OF_THREAD: Pauses = Pauses { factor: 2, longest: 1024, reset_after: 1 };

/// A miss can cost a caller a whole time slice of the scheduler.
pub(super) const OF_CALLERS: Pauses = Pauses { factor: 4, longest: 16_384, reset_after: 64 };

/// What earlier waits have shown.
#[derive(Debug, Default)]
pub(super) struct SpinPolicy {
    misses: u32,
    hits: u32,
    last_pause: u32,
}

impl SpinPolicy {
    /// Notes a wait that has found work by spinning.
    #[inline]
    pub(super) fn hit(&mut self) {
        self.misses = 0;
        self.hits = self.hits.saturating_add(1);
    }

    /// Notes a wait that has spun for nothing. Returns the length of a pause, if one begins.
    pub(super) fn miss(&mut self, pauses: &Pauses) -> Option<u32> {
        self.misses += 1;
        (self.misses >= MISSES).then(|| self.pause(pauses))
    }

    /// Begins a pause, and returns its length.
    pub(super) fn pause(&mut self, pauses: &Pauses) -> u32 {
        let longer = if self.hits < pauses.reset_after { self.last_pause * pauses.factor } else { 0 };
        *self = Self { misses: MISSES, hits: 0, last_pause: longer.clamp(FIRST_PAUSE, pauses.longest) };
        self.last_pause
    }

    /// The misses since the last hit. It is [`MISSES`] if a pause has begun since then.
    pub(super) fn misses(&self) -> u32 {
        self.misses
    }
}
