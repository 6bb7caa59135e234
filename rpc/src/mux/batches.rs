//! Lets the Python package agree on batches for one stream. `wire/stream/batches.rs` has the protocol.

use std::sync::{Arc, Weak};

use ucrpc_transport::Transport;

use super::core::StreamCore;
use crate::wire::stream::BATCH;

/// A stream over UCX. It does not keep the stream open, and does nothing after its end.
#[derive(Debug, Clone)]
pub struct BatchControl(Weak<StreamCore>);

impl BatchControl {
    /// The most bytes of a batch.
    pub const BATCH: usize = BATCH;

    /// `None` for the other transports. They copy every byte, which is quicker with messages that fit into a core's cache.
    pub(crate) fn of(stream: &Arc<StreamCore>) -> Option<Self> {
        matches!(stream.table.sender.transport(), Some(Transport::Ucx(_))).then(|| Self(Arc::downgrade(stream)))
    }

    /// A number that the streams of one connection share.
    pub fn connection(&self) -> Option<usize> {
        self.0.upgrade().map(|stream| Arc::as_ptr(&stream.table).addr())
    }

    /// For the writer, before its first message.
    pub fn want(&self) {
        let Some(stream) = self.0.upgrade() else { return };
        let mut state = stream.lock();
        let max_frame = state.outbox.room(&stream.table.limits);
        state.wire.want_batches(max_frame);
    }

    /// For the reader, before it takes the first message. [`Self::release`] must follow before it waits for another one.
    pub fn hold(&self) {
        if let Some(stream) = self.0.upgrade() {
            stream.lock().wire.hold_feedback();
        }
    }

    /// Lets the writer go on. With a `key`, it may send batches, which have that as their `consumed_size`.
    pub fn release(&self, key: Option<i64>) {
        let Some(stream) = self.0.upgrade() else { return };
        let mut state = stream.lock();
        for meta in state.wire.release_feedback(key).iter().flatten() {
            stream.tell(&mut state, meta);
        }
    }
}
