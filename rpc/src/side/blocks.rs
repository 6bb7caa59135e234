//! Where the blocks of independent calls go: to a side connection, or within the window of a main connection over RDMA.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use ucrpc_transport::__private::{Verdict, flows::sides::Route};
use ucrpc_transport::{Frame, SendError, Sender};

use super::pacer::Pacer;
use super::set::Sides;
use super::{LARGE, lets_pass};

#[derive(Clone)]
pub(crate) struct Blocks {
    main: Sender,
    sides: Option<Arc<Sides>>,
    pacer: Option<Arc<Pacer>>,
}

impl Blocks {
    /// `None` if all frames of calls simply take the main connection in their order.
    pub(crate) fn new(main: &Sender, sides: Option<Arc<Sides>>) -> Option<Self> {
        let pacer = Pacer::new(main, sides.as_ref().is_some_and(|sides| sides.kind.is_eager));
        (sides.is_some() || pacer.is_some()).then(|| Self { main: main.clone(), sides, pacer })
    }

    /// Notes a block that this side is about to send, and returns true if it should go to [`Self::send`]. That is so even
    /// while no side connection is open, because one may open while the frame waits. `is_alone` says that no other call of the
    /// connection is under way.
    #[inline]
    pub(crate) fn takes(&self, frame: &Frame, is_alone: bool) -> bool {
        if frame.len() < LARGE {
            return self.pacer.as_ref().is_some_and(|pacer| pacer.must_pace(frame));
        }
        self.takes_large(frame, is_alone)
    }

    fn takes_large(&self, frame: &Frame, is_alone: bool) -> bool {
        let mut judge = self.pacer.as_deref().and_then(Pacer::lock);
        let mut fits_at_once = |has_side, now| judge.as_mut().is_some_and(|it| it.fits_at_once(frame, has_side, now));
        match &self.sides {
            Some(sides) => sides.takes_large(frame, is_alone, fits_at_once),
            None => lets_pass(&self.main) && !fits_at_once(false, Instant::now()),
        }
    }

    /// Sends a block on any side connection, or else on the main one.
    pub(crate) fn send(&self, frame: Frame) -> Result<(), SendError> {
        let mut judge = self.pacer.as_deref().and_then(Pacer::lock);
        let has_side = || self.sides.as_ref().is_some_and(|sides| sides.has_open());
        match (judge.as_mut().map_or(Verdict::Side, |it| it.pace(&frame, has_side())), &self.sides) {
            (Verdict::Wait, _) => Err(SendError::Full(frame)),
            (Verdict::Side, Some(sides)) => sides.send(&mut Route::Unordered, frame),
            (Verdict::Main, Some(sides)) => sides.send_on_main(frame),
            (Verdict::Side | Verdict::Main, None) => self.main.send_deferred(frame),
        }
    }

    /// Ready when it is worth calling [`Self::send`] again.
    pub(crate) fn poll_capacity(&self, cx: &mut Context<'_>) -> Poll<()> {
        match (self.pacer.as_ref().and_then(|pacer| pacer.poll_window(cx)), &self.sides) {
            (Some(window), _) => window,
            (None, Some(sides)) => sides.poll_ready(Route::Unordered, cx),
            (None, None) => self.main.poll_ready(cx).map(drop),
        }
    }

    /// Sends a cancel on every connection, so that one copy arrives after all frames that were sent before. Returns false if one of
    /// them is full.
    pub(crate) fn send_on_each(&self, frame: impl Fn() -> Frame) -> bool {
        self.sides.as_ref().is_none_or(|sides| sides.send_on_each(&frame))
            && !matches!(self.main.try_send(frame()), Err(SendError::Full(_)))
    }

    /// Ready when it is worth calling [`Self::send_on_each`] again.
    pub(crate) fn poll_capacity_of_each(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.sides.as_ref().is_some_and(|sides| sides.poll_capacity_of_each(cx).is_pending()) {
            return Poll::Pending;
        }
        self.main.poll_ready(cx).map(drop)
    }

    /// Returns true if blocks wait for the capacity of a congested main connection, which later small calls must then leave to them.
    pub(crate) fn is_congested(&self) -> bool {
        self.pacer.as_deref().is_some_and(Pacer::is_congested)
    }

    /// See [`Pacer::is_pacing`].
    pub(crate) fn is_pacing(&self) -> bool {
        self.pacer.as_deref().is_some_and(Pacer::is_pacing)
    }

    /// See [`Pacer::awaits_window`].
    pub(crate) fn awaits_window(&self) -> bool {
        self.pacer.as_deref().is_some_and(Pacer::awaits_window)
    }

    /// See [`Pacer::end`].
    pub(crate) fn end(&self) {
        self.pacer.iter().for_each(|pacer| pacer.end());
    }
}
