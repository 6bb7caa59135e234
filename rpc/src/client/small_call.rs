//! A call of a channel. Most calls have no options, and are answered at their first attempt. They need a slot in
//! their connection's table and little else. When anything else happens, such a call becomes a [`CallState`].

use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;

use super::attempts::{CallState, Opens, UnsentCall};
use super::balance::{Outcome, Picked};
use super::connection::Conn;
use super::table::Entered;
use super::{Channel, RawCall};
use crate::call::{CallOptions, CallStats, MethodName, RawResponse};
use crate::protocol::prpc::{StreamCore, frame};
use crate::wire::{Limits, MessageBuf, Number, PlainMeta, Segments};
use crate::{Code, Deadline, Status};

/// A call of a [`Channel`] in progress. Dropping it cancels the call, also on the server.
#[must_use = "dropping it cancels the call"]
pub struct ChannelCall(
    // Most calls have ended when they are dropped, and then need no call of a destructor.
    ManuallyDrop<State>,
);

enum State {
    Plain(Plain),
    Full(Box<CallState>),
    Unsent(UnsentCall),
    Ended,
}

/// A call without options that waits for the answer to its first attempt.
struct Plain {
    picked: Picked,
    id: i64,
    bytes_sent: u32,
    started: Instant,
    deadline: Deadline,
    // What another attempt needs.
    channel: Channel,
    method: MethodName,
    message: MessageBuf,
    repeatable: Option<bool>,
}

// The compiler moves larger values with a call of `memcpy`.
const _: () = assert!(size_of::<ChannelCall>() <= 128);

impl ChannelCall {
    pub(super) fn start(channel: Channel, mut call: RawCall) -> Self {
        let (inner, options) = (&channel.inner, &call.options);
        let started = channel.count_call(options);
        let is_plain = options.is_bare() && inner.allows_plain && inner.usual_hedge(options).is_none();
        let Some(picked) = (if is_plain { inner.pick_first(false, options) } else { None }) else {
            return Self::full(channel, call, started, None, None);
        };
        let Some((id, bytes_sent)) = send(&channel, &picked.conn, &mut call, started) else {
            return Self::full(channel, call, started, Some(picked), None);
        };
        let RawCall { method, message, options } = call;
        let (deadline, repeatable) = (options.deadline, options.repeatable);
        // Bare options own nothing.
        std::mem::forget(options);
        Self(ManuallyDrop::new(State::Plain(Plain {
            picked,
            id,
            bytes_sent,
            started,
            deadline,
            channel,
            method,
            message,
            repeatable,
        })))
    }

    /// Starts a call that opens a stream.
    pub(super) fn open(channel: Channel, call: RawCall, opens: Opens) -> Self {
        let started = channel.count_call(&call.options);
        Self::full(channel, call, started, None, Some(opens))
    }

    #[inline(never)]
    fn full(on: Channel, call: RawCall, started: Instant, picked: Option<Picked>, opens: Option<Opens>) -> Self {
        let mut state = CallState::new(on, call, started, opens);
        state.begin(picked);
        Self(ManuallyDrop::new(if state.is_sent_by_others() {
            State::Unsent(UnsentCall::new(state))
        } else {
            State::Full(state)
        }))
    }

    /// Gives a plain call the full state.
    #[inline(never)]
    fn grow(&mut self) {
        if !matches!(*self.0, State::Plain(_)) {
            return;
        }
        let State::Plain(plain) = std::mem::replace(&mut *self.0, State::Ended) else { return };
        let mut call = RawCall { method: plain.method, message: plain.message, options: CallOptions::default() };
        (call.options.deadline, call.options.repeatable) = (plain.deadline, plain.repeatable);
        let mut state = CallState::new(plain.channel, call, plain.started, None);
        state.adopt(plain.picked, plain.id, plain.bytes_sent.into());
        *self.0 = State::Full(state);
    }

    /// The full state knows how to cancel.
    fn cancel(&mut self) {
        self.grow();
        *self.0 = State::Ended;
    }

    /// Polls a plain call for a plain answer. `None` if it is another call, or has another end.
    #[inline(always)]
    pub(super) fn poll_plain(&mut self, cx: &Context<'_>) -> Poll<Option<(Bytes, CallStats)>> {
        let State::Plain(call) = &mut *self.0 else { return Poll::Ready(None) };
        let polled = call.picked.conn.calls().poll_plain(call.id, call.deadline.instant().is_some(), cx);
        if polled.is_pending() && crate::nested::parks_thread(cx) && call.picked.conn.dispatcher.is_current() {
            return Poll::Ready(None);
        }
        if polled.is_pending() && call.picked.conn.sender.is_peer_paused() {
            return Poll::Ready(None);
        }
        let Some((message, bytes_received)) = ready!(polled) else { return Poll::Ready(None) };
        let (latency, transport, bytes_sent) =
            (call.started.elapsed(), call.picked.conn.transport, call.bytes_sent.into());
        call.picked.report(Outcome::Answered, latency);
        *self.0 = State::Ended;
        let stats = CallStats { latency, attempts: 1, retries: 0, bytes_sent, bytes_received, transport };
        Poll::Ready(Some((message, stats)))
    }

    /// Takes the stream that was opened, after the call has succeeded.
    pub(super) fn take_stream(&mut self) -> Option<Arc<StreamCore>> {
        if let State::Full(state) = &mut *self.0 { state.opened.take() } else { None }
    }
}

impl Channel {
    /// Counts a new call, and returns when it began.
    #[inline(always)]
    fn count_call(&self, options: &CallOptions) -> Instant {
        self.inner.budget.earn();
        self.inner.counters.calls.fetch_add(1, Ordering::Relaxed);
        options.started.unwrap_or_else(Instant::now)
    }
}

/// Sends the request of a plain call, and returns its id and its bytes. `None` if it cannot be sent at once.
#[inline(always)]
fn send(channel: &Channel, conn: &Conn, call: &mut RawCall, started: Instant) -> Option<(i64, u32)> {
    let (inner, RawCall { method, message, options }) = (&channel.inner, call);
    let timeout;
    (options.deadline, timeout) = match (options.deadline.instant(), &inner.usual_timeout) {
        (None, Some((timeout, number))) => (Deadline::after(started, *timeout), *number),
        _ => {
            let deadline = inner.limit(options.deadline, started);
            (deadline, Number::timeout(deadline.to_wire(started).ok()?))
        }
    };
    // The first requests carry credentials.
    if !conn.is_settled() {
        return None;
    }
    let Entered { id, waiting, has_line } = conn.enter(options.deadline.instant()).ok()?;
    if has_line {
        conn.calls().leave(id);
        return None;
    }
    let meta = || PlainMeta { correlation_id: id, request: Some((&method.service, &method.method, timeout)) };
    match if conn.dispatcher.is_current() { message.small_frame(meta(), &inner.limits) } else { None } {
        Some(frame) if conn.sender.send_small(frame, ucrpc_transport::more_tasks()) => Some((id, frame.len() as u32)),
        _ => send_frame(conn, message, meta(), &inner.limits, waiting).map(|len| (id, len)),
    }
}

/// Sends a request that is large, or cannot be copied to the wire on this thread.
#[inline(never)]
fn send_frame(
    conn: &Conn,
    message: &mut MessageBuf,
    meta: PlainMeta<'_>,
    limits: &Limits,
    waiting: usize,
) -> Option<u32> {
    let request = message.plain_head(meta, limits).map(|head| frame(head, Segments::new()));
    let sent =
        request.and_then(|request| request.len().try_into().ok().filter(|_| conn.send(request, waiting).is_ok()));
    if sent.is_none() {
        conn.calls().leave(meta.correlation_id);
    }
    sent
}

impl Future for ChannelCall {
    type Output = Result<RawResponse, Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some((message, stats)) = ready!(self.poll_plain(cx)) {
            return Poll::Ready(Ok(RawResponse { message, stats, ..RawResponse::default() }));
        }
        self.grow();
        match &mut *self.0 {
            State::Full(state) => state.poll_result(cx).map(|result| state.finish(result)),
            State::Unsent(call) => {
                let (mut state, result) = ready!(call.poll(cx));
                let result = state.finish(result);
                *self.0 = State::Full(state);
                Poll::Ready(result)
            }
            _ => Poll::Ready(Err(Status::new(Code::EINVAL, "the call was polled after its end"))),
        }
    }
}

impl Drop for ChannelCall {
    #[inline]
    fn drop(&mut self) {
        if !matches!(*self.0, State::Ended) {
            self.cancel();
        }
    }
}

impl std::fmt::Debug for ChannelCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let method = match &*self.0 {
            State::Plain(call) => Some(call.method.clone()),
            State::Full(call) => Some(call.method.clone()),
            State::Unsent(call) => call.method(),
            State::Ended => None,
        };
        f.debug_struct("ChannelCall").field("method", &method).finish_non_exhaustive()
    }
}
