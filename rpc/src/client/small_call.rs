//! A call of a channel. Most calls are small, have no options, and are answered at their first attempt. They need a slot in
//! their connection's table and little else. When anything else happens, such a call becomes a [`CallState`].

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;

use super::attempts::{Begun, CallState};
use super::connection::Conn;
use super::pick::{Picked, Search};
use super::{Channel, RawCall};
use crate::call::{CallStats, RawResponse};
use crate::cluster::balance::Outcome;
use crate::protocol::prpc::StreamCore;
use crate::streaming::StreamConfig;
use crate::{Code, Deadline, Status};

/// A call of a [`Channel`] in progress. Dropping it cancels the call, also on the server.
#[must_use = "dropping it cancels the call"]
pub struct ChannelCall {
    /// A small call that waits for the answer to its first attempt.
    small: Option<Begun>,
    /// Any other call.
    full: Option<Box<CallState>>,
}

impl ChannelCall {
    #[inline(always)]
    pub(super) fn start(channel: Channel, mut call: RawCall, opens: Option<StreamConfig>) -> Self {
        let started = call.options.started.unwrap_or_else(Instant::now);
        channel.inner.budget.earn();
        let number = channel.inner.counters.calls.fetch_add(1, Ordering::Relaxed);
        let (mut search, mut picked) = (Search::new(opens.is_some()), None);
        let sent =
            if opens.is_none() { send_small(&channel, &mut call, started, &mut search, &mut picked) } else { None };
        if sent.is_some() {
            return Self { small: Some(Begun { picked, sent, channel, call, started, number, search }), full: None };
        }
        Self {
            small: None,
            full: Some(CallState::start(Begun { picked, sent, channel, call, started, number, search }, opens)),
        }
    }

    #[inline(never)]
    fn grow(&mut self) {
        self.full = self.small.take().map(|begun| CallState::start(begun, None));
    }

    /// Polls a small call for a plain answer. `None` if it is another call, or has another end.
    #[inline(always)]
    pub(super) fn poll_small(&mut self, cx: &Context<'_>) -> Poll<Option<(Bytes, CallStats)>> {
        let Some(Begun { picked: Some(picked), sent: Some((id, sent)), started, call, .. }) = &mut self.small else {
            return Poll::Ready(None);
        };
        let has_deadline = call.options.deadline.instant().is_some();
        let Some((message, bytes_received)) = ready!(picked.conn.poll_plain(*id, has_deadline, cx)) else {
            return Poll::Ready(None);
        };
        let (latency, transport, bytes_sent) = (started.elapsed(), picked.conn.transport, *sent);
        picked.set_outcome(Outcome::Answered, latency);
        self.small = None;
        Poll::Ready(Some((
            message,
            CallStats { latency, attempts: 1, retries: 0, bytes_sent, bytes_received, transport },
        )))
    }

    #[inline(never)]
    fn poll_full(&mut self, cx: &mut Context<'_>) -> Poll<Result<RawResponse, Status>> {
        if self.small.is_some() {
            self.grow();
        }
        match &mut self.full {
            Some(state) => state.poll(cx),
            None => Poll::Ready(Err(Status::new(Code::EINVAL, "the call was polled after its end"))),
        }
    }

    /// Takes the stream that was opened, after the call has succeeded.
    pub(super) fn take_stream(&mut self) -> Option<Arc<StreamCore>> {
        self.full.as_mut()?.opened.take()
    }
}

/// Sends the request of a small call, and returns its id and its bytes. `None` if the call is not one, or cannot be sent at once.
fn send_small(
    channel: &Channel,
    call: &mut RawCall,
    started: Instant,
    search: &mut Search,
    picked: &mut Option<Picked>,
) -> Option<(i64, u64)> {
    let (inner, RawCall { method, message, options }) = (&channel.inner, call);
    if !options.is_bare() || !message.is_small() || !inner.interceptors.is_empty() || inner.hedge_for(options).is_some()
    {
        return None;
    }
    let timeout_ms = match (options.deadline.instant(), inner.timeout) {
        (None, Some(timeout)) => {
            options.deadline = Deadline::after(started, timeout);
            Deadline::millis(options.deadline.instant().map(|_| timeout)).ok()?
        }
        _ => options.deadline.to_wire(started).ok()?,
    };
    let conn: &Conn = &picked.insert(inner.pick_first(search, options)?).conn;
    let (entered, waiting) = {
        let mut calls = conn.calls();
        // The first requests carry credentials, and none may pass those that wait for room.
        if !conn.is_settled() || calls.has_line() {
            return None;
        }
        (calls.enter(options.deadline.instant()).ok()?, calls.waiting())
    };
    if entered.rearm {
        conn.wake_reader();
    }
    match message.plain_request((&method.service, &method.method), timeout_ms, entered.id, &inner.limits) {
        Some(frame) if conn.send_small(frame, waiting) => return Some((entered.id, frame.len() as u64)),
        _ => _ = conn.calls().leave(entered.id),
    }
    None
}

impl Future for ChannelCall {
    type Output = Result<RawResponse, Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match ready!(self.poll_small(cx)) {
            Some((message, stats)) => Poll::Ready(Ok(RawResponse { message, stats, ..RawResponse::default() })),
            None => self.poll_full(cx),
        }
    }
}

impl Drop for ChannelCall {
    #[inline]
    fn drop(&mut self) {
        if self.small.is_some() {
            // The full state knows how to cancel.
            self.grow();
        }
    }
}

impl std::fmt::Debug for ChannelCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let method =
            self.small.as_ref().map(|begun| &begun.call.method).or(self.full.as_ref().map(|full| &full.method));
        f.debug_struct("ChannelCall").field("method", &method).finish_non_exhaustive()
    }
}
