//! The future of a channel's call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

#[cfg(feature = "tower")]
use ucrpc_transport::lock::Mutex;
use ucrpc_transport::queue::spare::Spares;

use super::attempts::{CallState, Opens, UnsentCall};
use super::call::RawCall;
use super::inner::ChannelInner;
use crate::Status;
use crate::call::RawResponse;
use crate::streams::StreamCore;

thread_local! {
    /// The empty boxes of ended calls. A future is moved several times, and taking a box costs less than moving the state.
    static SPARE: Spares<Option<CallState>> = const { Spares::new() };
}

/// A call of a [`Channel`](crate::Channel) in progress. Dropping it cancels the call, also on the server.
#[must_use = "dropping it cancels the call"]
pub struct ChannelCall {
    /// The box is empty while `unsent` has the state. Only the destructor takes the box.
    state: Option<Box<Option<CallState>>>,
    unsent: Option<UnsentCall>,
    /// Takes the place of the other two for a streaming method below tower's layers. The lock only keeps this type `Sync`.
    #[cfg(feature = "tower")]
    streaming: Option<Box<Mutex<StreamingFuture>>>,
}

#[cfg(feature = "tower")]
type StreamingFuture = Pin<Box<dyn Future<Output = Result<RawResponse, Status>> + Send>>;

impl ChannelCall {
    #[inline]
    pub(super) fn start(channel: Arc<ChannelInner>, call: RawCall, opens: Option<&Opens>) -> Self {
        let started = call.options.started.unwrap_or_else(Instant::now);
        let mut boxed = SPARE.try_with(Spares::take).ok().flatten().unwrap_or_default();
        let state = boxed.get_or_insert_with(|| CallState::new(channel, call, started));
        state.begin(opens);
        let unsent = if state.is_sent_by_others() { boxed.take().map(UnsentCall::new) } else { None };
        Self {
            state: Some(boxed),
            unsent,
            #[cfg(feature = "tower")]
            streaming: None,
        }
    }

    /// Gives the call of a streaming method the type that a channel returns as a tower service.
    #[cfg(feature = "tower")]
    pub(crate) fn streaming(call: StreamingFuture) -> Self {
        Self { state: None, unsent: None, streaming: Some(Box::new(Mutex::new(call))) }
    }

    #[inline]
    fn state(&mut self) -> Option<&mut CallState> {
        self.state.as_deref_mut()?.as_mut()
    }

    /// Takes the stream that was opened, after the call has succeeded.
    pub(super) fn take_stream(&mut self) -> Option<Arc<StreamCore>> {
        self.state()?.take_stream()
    }

    /// Takes the state back when the call no longer waits for its first connection.
    #[cold]
    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (Some(state), Some(unsent)) = (&mut self.state, &self.unsent) else { unreachable!("one has the state") };
        **state = Some(ready!(unsent.poll(cx)));
        self.unsent = None;
        Poll::Ready(())
    }
}

impl Future for ChannelCall {
    type Output = Result<RawResponse, Status>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            if let Some(state) = self.state() {
                return state.poll(cx);
            }
            #[cfg(feature = "tower")]
            if let Some(streaming) = &self.streaming {
                return streaming.lock().as_mut().poll(cx);
            }
            ready!(self.poll_unsent(cx));
        }
    }
}

impl Drop for ChannelCall {
    fn drop(&mut self) {
        if let Some(mut boxed) = self.state.take() {
            *boxed = None;
            let _ = SPARE.try_with(|spare| spare.leave(boxed));
        }
    }
}

impl std::fmt::Debug for ChannelCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let running = self.state.as_deref().and_then(Option::as_ref).map(|state| state.method().clone());
        let method = running.or_else(|| self.unsent.as_ref()?.method());
        f.debug_struct("ChannelCall").field("method", &method).finish_non_exhaustive()
    }
}
