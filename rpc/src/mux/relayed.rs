//! A stream of bytes that a relay passes on to another one.
//!
//! The relay confirms no messages itself, because it may yet lose them. Both of its streams have the same messages, so it passes on each
//! Close with its [receipt](super::closing), behind the messages that came before. A stream whose peer waits for an answer stays in the
//! table until the relay drops it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;

use super::core::StreamCore;
use super::host::StreamHost;
use super::state::{Delivery, StreamEnd};
use crate::call::CallContext;
use crate::wire::StreamFrameMeta;
use crate::wire::stream::StreamConfig;
use crate::{Code, Status};

impl CallContext {
    /// Accepts the stream that the call offers, for a relay.
    pub(crate) fn accept_relayed(&mut self) -> Result<Arc<StreamCore>, Status> {
        let config = self.carrier::<StreamHost>().map_or_default(|host| host.streams.config);
        let stream = self.accept_offered(StreamConfig { is_relayed: true, ..config }, false)?.pop();
        stream.ok_or_else(|| Status::new(Code::EINTERNAL, "no stream was accepted"))
    }
}

impl StreamCore {
    /// The number of messages that the peer had received when it closed the stream, if it has said that.
    pub(crate) fn receipt(&self) -> Option<i64> {
        if let Delivery::Relayed(receipt) = self.lock().delivery { Some(receipt) } else { None }
    }

    /// Sends a Close with the far end's `receipt`. The peer answers only one that has a receipt, so any other ends the stream.
    pub(crate) fn pass_close(self: &Arc<Self>, receipt: Option<i64>) {
        let mut state = self.lock();
        let Some(close) = state.wire.close_frame().filter(|_| state.end.is_none()) else { return };
        let receipt = receipt.filter(|_| state.wire.peer_has_kind());
        self.tell(&mut state, &StreamFrameMeta { consumed_size: receipt, ..close });
        if receipt.is_none() {
            self.table.has_unconfirmed.store(true, Relaxed);
            state.wire.close();
            self.end(state, StreamEnd::Closed);
        }
    }

    /// Returns true if the stream has broken, although messages may still be unread. Otherwise its end wakes the task.
    pub(crate) fn is_broken(&self, cx: &Context<'_>) -> bool {
        let mut state = self.lock();
        state.reader = Some(cx.waker().clone());
        matches!(state.end, Some(StreamEnd::Broken(_)))
    }
}
