//! Passes a short message from the reader of a relay's channel straight to the caller's connection.
//!
//! The relay's task would do the same, but it usually runs on another thread. Waking that thread takes several times as long as writing
//! a token. A message takes this path only if the task has nothing left to write and the message can leave at once. All others, and the
//! stream's end, wait for the task, so order and backpressure are those of any stream.
//!
//! The worker's stream is locked before the caller's. No code takes the two locks in the other order.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use ucrpc_transport::__private::{WriteBatch, small};

use super::core::{Forwarding, StreamCore, Streams};
use crate::wire::pack::Contents;
use crate::wire::{MessageBuf, PlainStreamFrame, StreamFrameKind, StreamKind};

/// What kind of stream a forwarded message belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarded {
    /// Only the worker streams, so the next message does not depend on how soon this one arrives.
    OneWay,
    /// The caller may answer the message.
    BothWays,
}

impl Streams {
    /// Returns true if a stream of this connection has ever been [forwarded](StreamCore::forward_to).
    #[inline]
    pub(crate) fn has_forwarding(&self) -> bool {
        self.has_forwarding.load(Relaxed)
    }

    /// Forwards `frame`, if it is a whole message that may bypass its stream's task. Otherwise nothing has changed.
    pub(crate) fn forward(&self, frame: &[u8], batch: &mut WriteBatch) -> Option<Forwarded> {
        let PlainStreamFrame { meta, data_at } = PlainStreamFrame::decode(frame, &self.limits)?;
        if meta.kind != StreamFrameKind::Data || meta.has_continuation == Some(true) || frame.len() > small::FRAME {
            return None;
        }
        self.get(meta.stream_id)?.forward(&frame[data_at..], batch)
    }
}

impl StreamCore {
    /// Says that a task writes each message of this client's stream to `target` unchanged, and no others. If it `is_timed`, the stream
    /// notes [when it has last forwarded one](Self::forwarded_at).
    pub(crate) fn forward_to(&self, target: &Arc<Self>, is_timed: bool) {
        _ = self.forwarding.set(Forwarding { target: Arc::downgrade(target), is_timed });
        self.table.has_forwarding.store(true, Relaxed);
    }

    /// When the last message has bypassed the stream's task.
    pub(crate) fn forwarded_at(&self) -> Option<Instant> {
        self.forwarding.get().and_then(|_| self.lock().forwarded_at)
    }

    fn forward(self: &Arc<Self>, message: &[u8], batch: &mut WriteBatch) -> Option<Forwarded> {
        let Forwarding { target, is_timed } = self.forwarding.get()?;
        // Declared first, so that the target is not dropped under this stream's lock.
        let target = target.upgrade()?;
        let state = &mut *self.lock();

        // A reader leaves its waker only after it has taken all messages, also those inside a pack. It must take the first one itself,
        // because the balancer and the server's metrics time that.
        let taken = state.grants.taken();
        let is_awaited = state.reader.is_some() && state.received.len() == 0 && taken > 0;
        if !is_awaited || state.end.is_some() || !state.wire.accepts_whole(message.len()) {
            return None;
        }
        if !target.write_after(taken, &mut MessageBuf::copy_from_slice(message, 0), batch) {
            return None;
        }

        state.wire.count_received(message.len()).expect("the stream accepts the message");
        self.report_arrival(state);
        self.consume(state, Contents { messages: 1, bytes: message.len() });
        self.note_read();
        state.windows.on_wait();
        if *is_timed {
            state.forwarded_at = Some(Instant::now());
        }
        let is_one_way = state.wire.config().kind == Some(StreamKind::Responses);
        Some(if is_one_way { Forwarded::OneWay } else { Forwarded::BothWays })
    }
}
