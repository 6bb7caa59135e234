//! Tells the server's metrics when a handler has produced the first message of its stream.

use std::sync::Arc;

/// An extension of a call whose method returns a stream, on a server that measures latency.
#[derive(Clone)]
pub(crate) struct OnFirstMessage(Arc<dyn Fn() + Send + Sync>);

impl OnFirstMessage {
    pub(crate) fn new(report: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(report))
    }

    /// Empties `slot`, and reports if the stream's first item `is_message`, and not its end or an error.
    #[cold]
    pub(super) fn report(slot: &mut Option<Self>, is_message: bool) {
        slot.take().filter(|_| is_message).inspect(|this| this.0());
    }
}
