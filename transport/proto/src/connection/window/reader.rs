//! Decides how large a window is.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Account, MAX_WINDOW, Note};

/// A window that [has grown](Reader::has_grown) must be polled this often, so that it shrinks when its traffic stops.
pub const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// A window covers so many delays.
const GAIN: f64 = 2.0;

/// An application keeps up if it waits for one part in so many of a round.
const KEEPS_UP_PART: u32 = 4;

/// It is the bottleneck if it waits for less than this part.
const BEHIND_PART: u32 = 32;

/// An unfinished round is judged after so many delays, but not before [`LEAST_PATIENCE`], which outlasts a thread's usual pauses.
const PATIENCE: u32 = 4;
const LEAST_PATIENCE: Duration = Duration::from_millis(200);

/// The reader's end of a window.
#[derive(Debug)]
pub struct Reader {
    account: Arc<Account>,
    unit: u64,
    /// What the writer was last told.
    scale: u64,
    is_confirmed: bool,
    /// The scale for which there is memory. It follows a shrinking window with a delay.
    held: u64,
    /// `None` while the window has its default and the writer does not ask. Nothing needs the time then.
    round: Option<Round>,
}

#[derive(Debug)]
struct Round {
    began: Instant,
    /// What the writer could send without hearing from the reader again. Data that begins beyond it takes at least a round trip.
    span: u64,
    consumed: u64,
    is_complete: bool,
    is_writer_limited: bool,
    waited: Duration,
    waits_since: Option<Instant>,
}

impl Round {
    fn new(began: Instant, span: u64) -> Self {
        let waited = Duration::ZERO;
        Self { began, span, consumed: 0, is_complete: false, is_writer_limited: false, waited, waits_since: None }
    }
}

impl Reader {
    pub fn new(unit: u64, account: Arc<Account>) -> Self {
        Self { account, unit, scale: 1, is_confirmed: true, held: 1, round: None }
    }

    /// The scale up to which the writer's data must be accepted.
    pub fn held(&self) -> u64 {
        self.held
    }

    pub fn has_grown(&self) -> bool {
        self.held > 1
    }

    /// If this returns false, only [`Self::on_limited`] has an effect.
    #[inline]
    pub fn is_measuring(&self) -> bool {
        self.round.is_some()
    }

    /// Takes the writer's [`Note::Limited`].
    pub fn on_limited(&mut self, now: Instant) {
        self.round.get_or_insert(Round::new(now, self.unit)).is_writer_limited = true;
    }

    /// Takes the writer's [`Note::Resized`].
    pub fn on_resized(&mut self) {
        self.is_confirmed = true;
    }

    /// No more data will arrive.
    pub fn on_end(&mut self) {
        self.scale = 1;
        self.is_confirmed = true;
        self.round.iter_mut().for_each(|round| round.is_writer_limited = false);
    }

    /// The application wants data, and there is none.
    pub fn on_wait(&mut self, now: Instant) {
        if let Some(round) = &mut self.round {
            round.waits_since.get_or_insert(now);
        }
    }

    /// Data has arrived, which ends a wait.
    pub fn on_arrival(&mut self, now: impl FnOnce() -> Instant) {
        let Some(round) = &mut self.round else { return };
        if let Some(since) = round.waits_since.take() {
            round.waited += now().saturating_duration_since(since);
        }
    }

    #[inline]
    pub fn on_consumed(&mut self, bytes: u64) {
        if let Some(round) = &mut self.round {
            round.is_complete |= bytes > 0 && round.consumed >= round.span;
            round.consumed = round.consumed.saturating_add(bytes);
        }
    }

    /// Returns what to tell the writer. Call it several times in each window, and apply [`Self::held`] afterwards.
    pub fn poll(&mut self, now: Instant, unconsumed: u64) -> Option<Note> {
        if !self.is_confirmed {
            return None;
        }
        self.release(unconsumed.div_ceil(self.unit).max(self.scale));

        let patience = (self.account.delay() * PATIENCE).max(LEAST_PATIENCE);
        let round =
            self.round.take_if(|round| round.is_complete || (self.scale > 1 && now >= round.began + patience))?;
        let time = now.saturating_duration_since(round.began);
        if round.is_complete {
            self.account.on_round(time);
        }

        let wanted = self.wanted(&round, time);
        if wanted > self.held {
            self.held += self.account.borrow(wanted - self.held, self.unit);
        }
        let before = std::mem::replace(&mut self.scale, wanted.min(self.held));
        if self.has_grown() || round.is_writer_limited {
            self.round = Some(Round::new(now, self.held * self.unit));
        }

        self.is_confirmed = self.scale == before;
        (!self.is_confirmed).then_some(Note::Resize(self.scale))
    }

    /// The scale after a round that took this `time`.
    fn wanted(&self, round: &Round, time: Duration) -> u64 {
        let units = round.consumed.min(round.span) as f64 / self.unit as f64;
        let mut wanted = (GAIN * units * self.account.delay().div_duration_f64(time)).round() as u64;
        if round.is_complete {
            wanted = wanted.max(self.scale / 2);
        }

        let smaller = self.scale * 3 / 4;
        if wanted <= smaller || round.waited < time / BEHIND_PART {
            return wanted.min(smaller).max(1);
        }
        if round.is_writer_limited && round.waited >= time / KEEPS_UP_PART {
            return wanted.clamp(self.scale, MAX_WINDOW / self.unit);
        }
        self.scale
    }

    fn release(&mut self, needed: u64) {
        if needed < self.held {
            self.account.give_back((self.held - needed) * self.unit);
            self.held = needed;
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.release(1);
    }
}
