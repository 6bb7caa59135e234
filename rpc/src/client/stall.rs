//! Guesses that a connection without heartbeats has stalled, while later calls wait for the answer to its fence.
//!
//! Neither sign suffices alone. A call with a short timeout also fails on a healthy connection, and a fence also waits long behind the
//! messages on a slow link.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ucrpc_transport::Dispatcher;

use crate::alarm::Alarm;

/// How long the server must have sent nothing behind the fence. Heartbeats reveal a silent server after about the same time.
const SILENCE: Duration = Duration::from_secs(3);

/// What the table of a connection knows of a stall. A silence is identified by the number of frames that have arrived before it.
#[derive(Default)]
pub(super) struct Stall {
    /// The last silence in which a call has timed out.
    with_timeout: Option<u64>,
    /// The last silence that has lasted for [`SILENCE`] behind the fence.
    long: Option<u64>,
}

impl Stall {
    pub(super) fn on_timeout(&mut self, frames: u64) {
        self.with_timeout = Some(frames);
    }

    pub(super) fn on_long_silence(&mut self, frames: u64) {
        self.long = Some(frames);
    }

    /// Returns true if the silence after `frames` has both signs.
    pub(super) fn is_likely(&self, frames: u64) -> bool {
        [self.with_timeout, self.long] == [Some(frames); 2]
    }
}

/// Measures the silences behind a fence. The connection's reader owns it.
#[derive(Default)]
pub(super) struct SilenceTimer {
    /// The present silence, and when it counts as long.
    present: Option<(u64, Instant)>,
    alarm: Alarm,
}

impl SilenceTimer {
    /// Ready when the silence after `frames` has become long. Call this while the fence is unanswered, and after each frame.
    pub(super) fn poll(&mut self, frames: u64, dispatcher: &Dispatcher, cx: &mut Context<'_>) -> Poll<()> {
        self.present.take_if(|(before, _)| *before != frames);
        let (_, long_at) = *self.present.get_or_insert_with(|| (frames, Instant::now() + SILENCE));
        self.alarm.poll(dispatcher, Some(long_at), cx)
    }
}
