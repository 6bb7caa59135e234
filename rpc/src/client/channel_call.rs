//! The future of a channel's call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::attempts::{CallState, Opens, UnsentCall};
use super::call::RawCall;
use super::inner::ChannelInner;
use crate::call::RawResponse;
use crate::streams::StreamCore;
use crate::{Code, Status};

/// A call of a [`Channel`](crate::Channel) in progress. Dropping it cancels the call, also on the server.
#[must_use = "dropping it cancels the call"]
pub struct ChannelCall(State);

#[allow(clippy::large_enum_variant, reason = "nearly all calls are running, and a box would cost each an allocation")]
enum State {
    Running(CallState),
    Unsent(UnsentCall),
    /// With the stream that the call has opened.
    Ended(Option<Arc<StreamCore>>),
}

impl ChannelCall {
    #[inline]
    pub(super) fn start(channel: Arc<ChannelInner>, call: RawCall, opens: Option<&Opens>) -> Self {
        let mut state = CallState::new(channel, call);
        state.begin(opens);
        Self(if state.is_sent_by_others() { State::Unsent(UnsentCall::new(state)) } else { State::Running(state) })
    }

    /// Takes the stream that was opened, after the call has succeeded.
    pub(super) fn take_stream(&mut self) -> Option<Arc<StreamCore>> {
        if let State::Ended(stream) = &mut self.0 { stream.take() } else { None }
    }

    /// Ready when a call that is not running has become so.
    #[cold]
    fn poll_running(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let State::Unsent(call) = &self.0 else {
            return Poll::Ready(Err(Status::new(Code::EINVAL, "the call was polled after its end")));
        };
        self.0 = State::Running(ready!(call.poll(cx)));
        Poll::Ready(Ok(()))
    }
}

impl Future for ChannelCall {
    type Output = Result<RawResponse, Status>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let state = loop {
            match &mut self.0 {
                State::Running(state) => break state,
                _ => ready!(self.poll_running(cx))?,
            }
        };
        let result = ready!(state.poll(cx));
        self.0 = State::Ended(if result.is_ok() { state.take_stream() } else { None });
        Poll::Ready(result)
    }
}

/// The state cancels the call when it is dropped. This is here because the released API has it.
impl Drop for ChannelCall {
    #[inline]
    fn drop(&mut self) {}
}

impl std::fmt::Debug for ChannelCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let method = match &self.0 {
            State::Running(call) => Some(call.method().clone()),
            State::Unsent(call) => call.method(),
            State::Ended(_) => None,
        };
        f.debug_struct("ChannelCall").field("method", &method).finish_non_exhaustive()
    }
}
