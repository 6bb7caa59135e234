//! Applies [`Pacing`] to the blocks of calls, if an RDMA card reads them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Instant;

use ucrpc_transport::__private::{CardReads, Pacing, Source, Verdict, card_progress, card_reads};
use ucrpc_transport::__private::{Mutex, MutexGuard};
use ucrpc_transport::{Frame, Sender};

use super::LARGE;
use crate::alarm::Alarm;

/// Decides when a main connection over RDMA takes the next block. Its lock comes before that of the side connections.
pub(super) struct Pacer {
    main: Sender,
    /// The connection can have side connections, whose threads would copy a body while the main one goes on.
    can_copy_aside: bool,
    /// A short block waits for the window, so later ones queue up behind it.
    has_waiting_block: AtomicBool,
    /// Set by the first block that has to be judged.
    paced: Mutex<Option<Paced>>,
}

struct Paced {
    pacing: Pacing,
    /// The verdict on the last frame that came from the queue of blocks, and the length and kind of its body.
    last: Verdict,
    body: (u64, Source),
    alarm: Alarm,
}

/// Keeps other threads from judging a frame until this one has acted on its verdict.
pub(super) struct Judge<'a> {
    pacer: &'a Pacer,
    reads: &'a CardReads,
    paced: MutexGuard<'a, Option<Paced>>,
}

impl Pacer {
    /// `None` unless an RDMA card reads the bodies that `main` sends.
    pub(super) fn new(main: &Sender, can_copy_aside: bool) -> Option<Arc<Self>> {
        card_reads(main)?;
        let (has_waiting_block, paced) = Default::default();
        Some(Arc::new(Self { main: main.clone(), can_copy_aside, has_waiting_block, paced }))
    }

    /// Returns true if a block that is too short for a side connection must join the queue. This takes no lock and reads no clock.
    #[inline]
    pub(super) fn must_pace(&self, frame: &Frame) -> bool {
        let Some(reads) = card_reads(&self.main).filter(|it| it.passing().is_some() && it.counts(frame)) else {
            return false;
        };

        let must_wait = self.has_waiting_block.load(Relaxed)
            || !reads.window.has_room(card_progress(&self.main, reads).unread, Source::Short);
        if must_wait {
            self.has_waiting_block.store(true, Relaxed);
        }
        must_wait
    }

    pub(super) fn lock(&self) -> Option<Judge<'_>> {
        Some(Judge { pacer: self, reads: card_reads(&self.main)?, paced: self.paced.lock() })
    }

    /// Returns true if blocks wait for the capacity of a congested main connection.
    pub(super) fn is_congested(&self) -> bool {
        let is_congested = |paced: &Paced| paced.last == Verdict::Main && paced.pacing.is_congested(Instant::now());
        self.paced.lock().as_ref().is_some_and(is_congested)
    }

    /// Returns true if frames have lately waited for the window, and its timer will still wake the reader of the main connection.
    pub(super) fn is_pacing(&self) -> bool {
        self.paced.lock().as_ref().is_some_and(|paced| paced.alarm.is_ahead(Instant::now()))
    }

    /// Returns true if the first frame of the queue waits for the window, and the reader needs no wake-up to send it.
    pub(super) fn awaits_window(&self) -> bool {
        let is_awaited = |paced: &Paced| paced.last == Verdict::Wait && paced.alarm.is_ahead(Instant::now());
        self.paced.lock().as_ref().is_some_and(is_awaited)
    }

    /// Ready when the first frame of the queue is worth another try. `None` if its last verdict was a side connection.
    ///
    /// The reader of the main connection learns of room in the window by a call of its `read`. Only the timer wakes `cx`.
    pub(super) fn poll_window(&self, cx: &mut Context<'_>) -> Option<Poll<()>> {
        let mut locked = self.paced.lock();
        let paced = locked.as_mut()?;
        match paced.last {
            Verdict::Side => None,
            Verdict::Main => Some(self.main.poll_ready(cx).map(drop)),
            Verdict::Wait => {
                let (mut trial, (len, source), now) = (paced.pacing, paced.body, Instant::now());
                if trial.judge(len, source, card_progress(&self.main, card_reads(&self.main)?), now) != Verdict::Wait {
                    return Some(Poll::Ready(()));
                }
                Some(paced.alarm.poll(&self.main.dispatcher(), Some(trial.recheck_at(now)), cx))
            }
        }
    }

    /// Drops the timer, because the main connection is over.
    pub(super) fn end(&self) {
        *self.paced.lock() = None;
    }
}

impl Judge<'_> {
    fn paced(&mut self, now: Instant) -> &mut Paced {
        let pacing = Pacing::new(self.reads.window, now);
        self.paced.get_or_insert_with(|| Paced {
            pacing,
            last: Verdict::Side,
            body: (0, Source::Short),
            alarm: Alarm::default(),
        })
    }

    fn judge(&mut self, frame: &Frame, has_side: bool, now: Instant) -> Verdict {
        let source = match frame.len() {
            ..LARGE => Source::Short,
            _ if !self.reads.counts(frame) => return Verdict::Side,
            // Without threads that could copy it meanwhile, any frame may as well wait.
            _ if !self.pacer.can_copy_aside || self.reads.is_in_place(frame) => Source::InPlace { has_side },
            _ => Source::Copied,
        };
        let progress = card_progress(&self.pacer.main, self.reads);
        let paced = self.paced(now);
        paced.body = (frame.body.len(), source);
        paced.pacing.judge(frame.body.len(), source, progress, now)
    }

    /// Returns true if the main connection should take a frame now, and no other frame waits for its window.
    pub(super) fn fits_at_once(&mut self, frame: &Frame, has_side: bool, now: Instant) -> bool {
        self.paced(now).last != Verdict::Wait && self.judge(frame, has_side, now) == Verdict::Main
    }

    /// Decides on the first frame of the queue.
    pub(super) fn pace(&mut self, frame: &Frame, has_side: bool) -> Verdict {
        let now = Instant::now();
        let verdict = self.judge(frame, has_side, now);
        self.paced(now).last = verdict;

        let waits = verdict == Verdict::Wait;
        self.pacer.has_waiting_block.store(waits && frame.len() < LARGE, Relaxed);
        if waits {
            self.reads.await_next();
        }
        verdict
    }
}
