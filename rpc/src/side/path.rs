//! Chooses the connection for each frame of an outbox.
//!
//! Calls of a concurrent server are independent, so their large frames take any side connection. The frames of a stream must stay in
//! order. So a stream changes its connection only when the peer has confirmed all that it has sent on the former one.
//! Among several flows, its frames have sequence numbers instead, by which the peer restores their order.
//!
//! With an ordered server, the messages of a byte stream also keep their order relative to calls. So they stay on the main connection.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::flows::sides::Route;
use ucrpc_transport::{Frame, SendError};

use super::blocks::Blocks;
use super::set::Sides;
use super::{LARGE, LARGE_IN_STREAM};

/// A stream that has sent no large frame for this long leaves its side connection. Each move may cost it a round trip.
const RETURN_AFTER: Duration = Duration::from_secs(1);

/// Among flows, it must also have sent so many small frames in a row. On a slow link, it may only have waited for its window.
const SMALL_BEFORE_RETURN: u8 = 16;

pub(crate) enum Path {
    Calls(Blocks),
    Stream(StreamPath),
}

pub(crate) struct StreamPath {
    sides: Arc<Sides>,
    route: Route,
    /// Later calls may pass the stream's frames even if the server is ordered.
    may_be_passed: bool,
    /// When a large frame has last taken a side connection, and how many small ones have followed.
    large_at: Option<Instant>,
    small: u8,
}

impl Path {
    pub(crate) fn of_stream(sides: Arc<Sides>) -> Self {
        Self::Stream(StreamPath { sides, route: Route::MAIN, may_be_passed: false, large_at: None, small: 0 })
    }

    /// Lets a stream take side connections even if the server is ordered.
    pub(crate) fn allow_passing(&mut self) {
        if let Self::Stream(stream) = self {
            stream.may_be_passed = true;
        }
    }

    /// Returns true if a small frame takes the main connection now.
    #[inline]
    pub(crate) fn is_main(&self) -> bool {
        matches!(self, Self::Stream(StreamPath { route: Route::Main { .. }, .. }))
    }

    /// Sends a frame. [`SendError::Full`] also means that the stream is changing its connection.
    #[inline]
    pub(crate) fn send(&mut self, frame: Frame, more: bool) -> Result<(), SendError> {
        match self {
            Self::Calls(blocks) => blocks.send(frame),
            Self::Stream(stream) => stream.send(frame, more),
        }
    }

    /// Ready when it is worth sending again.
    pub(crate) fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Calls(blocks) => blocks.poll_capacity(cx),
            Self::Stream(StreamPath { sides, route: Route::Main { .. }, .. }) => sides.main.poll_ready(cx).map(drop),
            Self::Stream(StreamPath { sides, route, .. }) => sides.poll_ready(*route, cx),
        }
    }
}

impl StreamPath {
    fn send(&mut self, frame: Frame, more: bool) -> Result<(), SendError> {
        if let Route::Main { large } = &mut self.route
            && frame.len() >= LARGE_IN_STREAM
        {
            *large += frame.len();
            if *large >= LARGE {
                self.route = self.sides.move_stream(frame.len(), self.may_be_passed).unwrap_or(self.route);
            }
        }
        match self.route {
            Route::Main { .. } if more => self.sides.main.send_deferred(frame),
            Route::Main { .. } => self.sides.main.try_send(frame),
            _ => self.send_on_side(frame),
        }
    }

    /// A stream returns behind a frame, so that one with rare messages never waits for its fence.
    fn send_on_side(&mut self, frame: Frame) -> Result<(), SendError> {
        let is_large = frame.len() >= LARGE_IN_STREAM;
        self.sides.send(&mut self.route, frame)?;

        if !matches!(self.route, Route::Side(_) | Route::Spread) {
            return Ok(());
        }

        self.small = if is_large { 0 } else { self.small.saturating_add(1) };
        let may_return = self.route != Route::Spread || self.small >= SMALL_BEFORE_RETURN;
        if is_large {
            self.large_at = Some(Instant::now());
        } else if may_return && self.large_at.is_some_and(|at| at.elapsed() >= RETURN_AFTER) {
            self.route = self.sides.return_stream(self.route).unwrap_or(self.route);
        }
        Ok(())
    }
}
