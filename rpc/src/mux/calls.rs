//! Streams of methods that are declared with `stream`. Their call goes on after the response that opens the stream, and its
//! end is the stream's end.

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ucrpc_transport::Dispatcher;

use super::core::{Owner, StreamCore};
use super::parts::decode_frame;
use super::state::{RecvState, SendState, StreamEnd, StreamState};
use crate::alarm::until;
use crate::call::Decoded;
use crate::call::interrupt::given_up;
use crate::wire::stream::response_frame;
use crate::wire::{Segments, Signal};
use crate::{Code, Status};

/// How long a client that is brpc's has to read the response that opens a stream, before an empty stream closes.
const BRPC_OPENS: Duration = Duration::from_millis(100);

/// The stream that a client offers with a call.
pub(crate) struct Offered {
    /// The client's id of it.
    pub(crate) client: i64,
    pub(crate) correlation_id: i64,
    /// For a response that is sent before the call ends.
    pub(crate) signal: Signal,
    /// The stream, if its response has been sent while the call goes on. The call's end is the stream's end.
    pub(crate) opened: OnceLock<Arc<Owner>>,
}

impl StreamState {
    /// The call ends before its client has sent everything. A task that still reads the requests must not take them for
    /// complete.
    fn forget_requests(&mut self) {
        if self.end.is_none() && matches!(self.recv(), RecvState::Open) {
            let status = Status::new(Code::ECANCELED, "the call has ended before its requests");
            self.finish_receiving(StreamEnd::Broken(status));
        }
    }
}

impl StreamCore {
    /// On the server: sends the response, a whole `PRPC` frame, to the client's stream `client`, and opens the gate.
    pub(crate) fn respond(self: &Arc<Self>, client: i64, response: Segments) -> Result<(), Status> {
        let mut state = self.lock();
        if let Some(end) = state.ended() {
            return Err(end);
        }
        let pushed = self.push(&mut state, &response_frame(client, Some(self.id)), response);
        pushed.map_err(|error| Status::new(Code::ERESPONSE, error.to_string()))?;
        state.on_response();
        self.flush_or_drain(&mut state);
        Ok(())
    }

    /// Whether the peer understands how this side says that it writes no more.
    pub(crate) fn tells_end(&self) -> bool {
        self.lock().wire.end_frame().is_some()
    }

    /// On the server: ends the call with `response`, a whole `PRPC` frame.
    pub(crate) fn end_with(self: &Arc<Self>, response: Segments) {
        let mut state = self.lock();
        let longest = state.wire.config().max_message.min(state.outbox.room(&self.table.limits));
        let response = if response.len() > longest { self.encode_failure(&state.too_long(longest)) } else { response };
        state.forget_requests();
        if self.push_end(&mut state, response) {
            state.wire.close();
            self.end(state, StreamEnd::Closed);
        } else {
            drop(state);
            self.reset();
        }
    }

    /// As [`Self::end_with`], for a client that is brpc's: it gets the message on the stream, and then its end.
    pub(crate) fn end_plainly(self: &Arc<Self>, result: Result<Bytes, Status>) {
        self.lock().forget_requests();
        let Ok(message) = result else { return self.reset() };
        if !message.is_empty() {
            let mut cx = Context::from_waker(Waker::noop());
            // There is room: this is the only message.
            let written = self.lock().poll_write(&mut Some(message.into()), 0, true, self, &mut cx);
            if !matches!(written, Poll::Ready(Ok(()))) {
                return self.reset();
            }
        }
        self.close();
    }

    /// On the client: a request could not be sent, so the call fails whatever the server answers.
    pub(crate) fn lose_request(&self, status: Status) {
        self.lock().on_loss(status);
    }

    /// On the client: there are no more requests, or they broke off. brpc's servers learn only of a failure.
    pub(crate) fn end_requests(self: &Arc<Self>, failure: Option<&Status>) {
        let mut state = self.lock();
        if !state.finish_sending() {
            return;
        }
        let last = failure.map(|status| self.encode_failure(status));
        if !self.push_end(&mut state, last.unwrap_or_default()) && failure.is_some() {
            drop(state);
            self.reset();
        }
    }

    /// The writer has no more messages. A client says so now, so that this shares a write with the last ones. A server's end frame needs
    /// the call's result.
    pub(crate) fn after_last_message(self: &Arc<Self>) {
        if !self.lock().serves {
            self.end_requests(None);
        }
    }

    /// What the peer said when it ended its messages.
    pub(crate) fn decode_end(&self, last: Bytes) -> Result<Decoded, Status> {
        if last.is_empty() {
            return Ok(Decoded::new(last, Bytes::new()));
        }
        let max_message = self.lock().wire.config().max_message;
        decode_frame(&last, Bytes::new(), &self.table.limits, max_message, self.dispatcher())
    }

    /// Why the peer has reset the stream. It may have said so before.
    pub(super) fn reset_by_peer(&self, state: &StreamState) -> Status {
        let said = match state.recv() {
            RecvState::Finished(StreamEnd::Said(last)) if !last.is_empty() => {
                decode_frame(last, Bytes::new(), &self.table.limits, 0, self.dispatcher()).err()
            }
            _ => None,
        };
        match said {
            Some(status) => status,
            None if state.serves_call() => given_up(),
            None => Status::new(Code::ECONNRESET, "the stream was reset by the peer"),
        }
    }

    /// Waits until a client that is brpc's has noticed that the stream is open. It would take a close that follows the
    /// response at once for a failure of the call.
    pub(crate) async fn settled(&self) {
        if self.tells_end() {
            return;
        }
        let is_read = poll_fn(|cx| {
            let mut state = self.lock();
            state.writer = Some(cx.waker().clone());
            if state.end.is_some() || state.wire.is_read() { Poll::Ready(()) } else { Poll::Pending }
        });
        until(self.dispatcher(), Some(Instant::now() + BRPC_OPENS), is_read).await;
    }

    pub(crate) fn dispatcher(&self) -> &Dispatcher {
        &self.table.dispatcher
    }

    /// Sends an end frame after the frames that wait. False if the peer cannot be told, or the stream has ended.
    fn push_end(self: &Arc<Self>, state: &mut StreamState, data: Segments) -> bool {
        let Some(meta) = state.wire.end_frame() else { return false };
        let pushed = self.push(state, &meta, data).map(|()| self.flush_or_drain(state));
        pushed.inspect_err(|_| log!(warn, "cannot send a response that is too long for its stream")).is_ok()
    }

    /// On the client: nobody reads the stream any more.
    pub(crate) fn leave(self: &Arc<Self>) {
        let finished = self.lock().send() == SendState::Finished;
        if finished { self.close() } else { self.reset() }
    }

    /// Ready with the reason when the stream has ended. For the task that writes. With `may_close`, a client may close the
    /// stream: brpc's clients have no other way to say that there are no more requests.
    pub(crate) fn poll_over(&self, may_close: bool, cx: &Context<'_>) -> Poll<Status> {
        let mut state = self.lock();
        let closed = matches!(state.end, Some(StreamEnd::Closed)) && !matches!(state.recv(), RecvState::Finished(_));
        match state.ended() {
            Some(status) if !(closed && may_close) => Poll::Ready(status),
            _ => {
                state.writer = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}
