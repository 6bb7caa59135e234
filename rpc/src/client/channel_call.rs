//! The future of a channel's call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use prost::Message;
#[cfg(feature = "tower")]
use ucrpc_transport::__private::Mutex;
use ucrpc_transport::__private::free_list::FreeList;

use super::attempts::{CallState, Opens, UnsentCall};
use super::balance::LastConnection;
use super::call::{RawCall, decode_polled, decode_response};
use super::ending::CallEnd;
use super::inner::ChannelInner;
use super::mailbox::Mailbox;
use crate::Status;
use crate::call::{RawResponse, Response};
use crate::moves::fill;
use crate::mux::Owner;

thread_local! {
    /// The empty boxes of ended calls. A future is moved several times, and taking a box costs less than moving the state.
    static SPARE: FreeList<Boxed> = const { FreeList::new() };
}

/// The memory of a call, which later calls use again.
#[derive(Default)]
struct Boxed {
    state: Option<CallState>,
    /// Has the state instead, while the call waits in the channel's queue.
    unsent: Option<UnsentCall>,
    /// The state has it meanwhile.
    mailbox: Option<Mailbox>,
    last: LastConnection,
}

impl Boxed {
    /// Hands the call to the channel's queue. Does nothing if the call is already queued.
    #[cold]
    fn join_queue(&mut self) {
        if let Some(state) = self.state.take() {
            self.unsent = Some(UnsentCall::new(state));
        }
    }
}

/// A call of a [`Channel`](crate::Channel) in progress. Dropping it cancels the call, also on the server.
#[must_use = "dropping it cancels the call"]
pub struct ChannelCall {
    /// Only the destructor takes the box.
    boxed: Option<Box<Boxed>>,
    /// Takes the place of the box for a streaming method below tower's layers. The lock only keeps this type `Sync`.
    #[cfg(feature = "tower")]
    streaming: Option<Box<Mutex<StreamingFuture>>>,
}

#[cfg(feature = "tower")]
type StreamingFuture = Pin<Box<dyn Future<Output = Result<RawResponse, Status>> + Send>>;

impl ChannelCall {
    #[inline]
    pub(super) fn start(channel: Arc<ChannelInner>, call: RawCall, opens: Option<&Opens>) -> Self {
        let started = call.options.started.unwrap_or_else(Instant::now);
        let mut boxed = SPARE.try_with(FreeList::take).ok().flatten().unwrap_or_default();
        let Boxed { state, mailbox, last, .. } = &mut *boxed;
        let state = fill(state, CallState::new(channel, call, started, mailbox.take()));
        state.begin(opens, last);
        if state.is_sent_by_others() {
            boxed.join_queue();
        }
        Self {
            boxed: Some(boxed),
            #[cfg(feature = "tower")]
            streaming: None,
        }
    }

    /// Gives the call of a streaming method the type that a channel returns as a tower service.
    #[cfg(feature = "tower")]
    pub(crate) fn streaming(call: StreamingFuture) -> Self {
        Self { boxed: None, streaming: Some(Box::new(Mutex::new(call))) }
    }

    #[inline]
    fn state(&mut self) -> Option<&mut CallState> {
        self.boxed.as_mut()?.state.as_mut()
    }

    /// The state, unless the call waits in the channel's queue or is about to.
    #[inline(always)]
    fn own_state(&mut self) -> Option<&mut CallState> {
        self.state().filter(|state| !state.is_sent_by_others())
    }

    /// Takes the stream that was opened, after the call has succeeded.
    pub(super) fn take_stream(&mut self) -> Option<Owner> {
        self.state()?.take_stream()
    }

    /// See [`CallState::take_end`].
    pub(super) fn take_end(&mut self, has_opened: bool) -> Option<CallEnd> {
        self.state()?.take_end(has_opened)
    }

    /// Polls the call, and decodes its response before the interceptors and counters learn how it has ended.
    #[inline(always)]
    pub(super) fn poll_decoded<M: Message + Default>(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Response<M>, Status>> {
        let polled = self.poll_typed(cx);
        decode_polled(polled, |result| self.state().into_iter().for_each(|state| state.end_decoded(result)))
    }

    /// Like [`Self::poll_decoded`], but first calls `land`, which moves the attachment into the `receive_into` buffer and may fail the call.
    pub(super) fn poll_landed<M: Message + Default>(
        &mut self,
        cx: &mut Context<'_>,
        land: impl FnOnce(&mut Bytes) -> Result<(), Status>,
    ) -> Poll<Result<Response<M>, Status>> {
        let mut raw = ready!(self.poll_typed(cx))?;
        self.state().into_iter().for_each(CallState::release_buffer);
        let result = land(&mut raw.attachment).and_then(|()| decode_response(raw));
        self.state().into_iter().for_each(|state| state.end_decoded(result.as_ref().map(drop)));
        Poll::Ready(result)
    }

    /// If this returns a response, the caller must report the call's end with [`CallState::end_decoded`].
    #[inline(always)]
    fn poll_typed(&mut self, cx: &mut Context<'_>) -> Poll<Result<RawResponse, Status>> {
        match self.own_state() {
            Some(state) => {
                state.is_typed = true;
                state.poll(cx)
            }
            None => self.poll_without_state(cx, true),
        }
    }

    /// Takes the state back when the request has left.
    #[cold]
    fn poll_without_state(&mut self, cx: &mut Context<'_>, is_typed: bool) -> Poll<Result<RawResponse, Status>> {
        #[cfg(feature = "tower")]
        if let Some(streaming) = &self.streaming {
            return streaming.lock().as_mut().poll(cx);
        }
        let boxed = self.boxed.as_mut().expect("the call has not been dropped");
        boxed.join_queue();
        let unsent = boxed.unsent.as_mut().expect("it has the state");
        let state = boxed.state.insert(ready!(unsent.poll(cx)));
        boxed.unsent = None;
        state.is_typed = is_typed;
        state.poll(cx)
    }
}

impl Future for ChannelCall {
    type Output = Result<RawResponse, Status>;

    #[inline(always)]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.own_state() {
            Some(state) => state.poll(cx),
            None => self.poll_without_state(cx, false),
        }
    }
}

impl Drop for ChannelCall {
    fn drop(&mut self) {
        if let Some(mut boxed) = self.boxed.take() {
            match &mut boxed.state {
                Some(state) => std::mem::swap(&mut boxed.mailbox, &mut state.mailbox),
                None => boxed.unsent = None,
            }
            boxed.state = None;
            let _ = SPARE.try_with(|spare| spare.leave(boxed));
        }
    }
}

impl std::fmt::Debug for ChannelCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let running = self.boxed.as_ref().and_then(|boxed| boxed.state.as_ref()).map(|state| state.method().clone());
        let method = running.or_else(|| self.boxed.as_ref()?.unsent.as_ref()?.method());
        f.debug_struct("ChannelCall").field("method", &method).finish_non_exhaustive()
    }
}
