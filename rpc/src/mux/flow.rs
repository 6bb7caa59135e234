//! Backpressure on a stream: what its reader tells the writer, and when a producer is asked for its next message.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

use ucrpc_transport::__private::{WriteBatch, expect_answer_later, small};

use super::core::{StreamCore, Streams};
use super::reading::Reading;
use super::received::{Holder, Taken};
use super::state::{SendState, StreamEnd, StreamState};
use crate::wire::pack::Contents;
use crate::wire::{MessageBuf, Segments};
use crate::{Code, Status};

/// What the streams of one connection may have taken from their producers and not sent, bytes. Beyond that, a producer is
/// asked only when its message can leave at once.
const UNSENT: usize = 16 << 20;

/// What the only producer of a stream's messages has done.
#[derive(Default)]
pub(crate) struct Produced {
    /// How many messages it has sent or queued. If the stream has written as many, the next one overtakes none.
    pub(crate) messages: u64,
    /// How many messages the application had read when the producer last looked.
    taken: Option<u64>,
}

impl StreamState {
    /// Makes the frame of a short message, if window and credit allow it. That frame must be sent next.
    #[inline(always)]
    fn frame_short<'a>(&mut self, table: &Streams, message: &'a mut MessageBuf) -> Option<&'a [u8]> {
        let len = message.short_len().filter(|_| self.send() == SendState::Open && self.grants.may_write())?;
        let meta = self.has_credit(table, len).then(|| self.wire.write_whole(len))??;
        self.take_credit(table, len);
        self.note_written(1);
        Some(message.place_in_stream(&meta))
    }
}

impl StreamCore {
    /// Takes the next message or pack for the application. `attachment` must be empty.
    #[inline(always)]
    pub(super) fn take_next(self: &Arc<Self>, state: &mut StreamState, attachment: &mut Segments) -> Option<Taken> {
        let taken = state.received.pop(attachment)?;
        if let Taken::Message(message) = &taken {
            self.consume(state, Contents { messages: 1, bytes: message.len() + attachment.len() });
        }
        Some(taken)
    }

    /// Notes that the application has taken the last message of a pack.
    #[inline(never)]
    pub(crate) fn consume_pack(self: &Arc<Self>, contents: Contents) {
        self.consume(&mut self.lock(), contents);
    }

    /// Counts messages that the application has taken, and tells the peer when that has made enough room.
    #[inline(always)]
    pub(super) fn consume(self: &Arc<Self>, state: &mut StreamState, Contents { messages, bytes }: Contents) {
        state.wire.consume(bytes);
        state.grants.note_taken(messages);
        state.windows.on_consumed(bytes);
        if let Some(feedback) = state.wire.poll_feedback() {
            self.review_window(state);
            self.review_credit();
            self.tell(state, &feedback);
        }
        self.grant(state);
    }

    /// Notes that the application has got a message, so that its connection counts as being read.
    #[inline]
    pub(crate) fn note_read(&self) {
        self.table.reading.taken.fetch_add(1, Ordering::Relaxed);
    }

    /// Tells the peer how many messages it may write, if that is due.
    #[inline]
    pub(super) fn grant(self: &Arc<Self>, state: &mut StreamState) {
        let peer = state.wire.takes_grants().filter(|_| !state.is_gated());
        if let Some(grant) = peer.and_then(|peer| state.grants.poll_grant(peer, state.received.len())) {
            self.tell(state, &grant);
        }
    }

    /// Writes a short message from where it was encoded, if the window has room for it. It may wait for the next flush. If this returns
    /// false, [`StreamState::poll_write`] has to take it.
    pub(crate) fn write_short(self: &Arc<Self>, message: &mut MessageBuf) -> bool {
        let state = &mut *self.lock();
        let Some(frame) = state.frame_short(&self.table, message) else { return false };
        self.write_frame(state, frame);
        true
    }

    #[inline]
    pub(super) fn write_frame(self: &Arc<Self>, state: &mut StreamState, frame: &[u8]) {
        if state.outbox.is_empty() && self.others_follow() {
            self.send_small(state, frame, true);
        } else {
            // The flush then knows whether it can share a write with the frames behind it.
            state.outbox.push(small::copy(frame).into());
        }
    }

    /// Sends a message on its producer's thread, if the two sides take turns. Returns false if the message has to be queued, which
    /// lets it share a write with others.
    pub(crate) fn send_in_turn(
        self: &Arc<Self>,
        producer: &mut Produced,
        encode: impl FnOnce() -> Option<MessageBuf>,
    ) -> bool {
        let state = &mut *self.lock();
        let has_read = producer.taken.replace(state.grants.taken()) != Some(state.grants.taken());
        let is_next = state.grants.written() == producer.messages && state.outbox.is_empty();
        if !is_next || !has_read || state.received.len() > 0 {
            return false;
        }
        if state.send() != SendState::Open || !state.wire.has_room() || !state.grants.may_write() {
            return false;
        }
        let Some(mut message) = encode() else { return false };

        if !state.serves {
            state.has_asked = true;
            expect_answer_later(&self.table.sender);
        }
        let Some(frame) = state.frame_short(&self.table, &mut message) else {
            return self.send_long(state, message.segments());
        };
        self.send_small(state, frame, self.others_follow());
        true
    }

    /// Returns false if the stream has not taken the message. The stream's task then finds the same reason, and reports it.
    #[inline(never)]
    fn send_long(self: &Arc<Self>, state: &mut StreamState, message: Segments) -> bool {
        // The outbox is empty, so this registers no waker.
        let written = state.poll_write(&mut Some(message), 0, true, self, &mut Context::from_waker(Waker::noop()));
        self.flush_or_drain(state);
        matches!(written, Poll::Ready(Ok(())))
    }

    /// Adds a short message to `batch`, if the transport has exactly `earlier` messages of this stream, and the window has room for it.
    pub(super) fn write_after(
        self: &Arc<Self>,
        earlier: u64,
        message: &mut MessageBuf,
        batch: &mut WriteBatch,
    ) -> bool {
        let state = &mut *self.lock();
        if state.grants.written() != earlier || !state.outbox.is_empty() {
            return false;
        }
        let Some(frame) = state.frame_short(&self.table, message) else { return false };
        state.outbox.send_small_with(frame, |sender| batch.send_small(sender, frame));
        self.after_small(state, true);
        true
    }

    #[inline]
    fn send_small(self: &Arc<Self>, state: &mut StreamState, frame: &[u8], more: bool) {
        state.outbox.send_small(frame, more);
        self.after_small(state, more);
    }

    /// Reports the credit of a small frame, or else sends it from the outbox.
    #[inline]
    fn after_small(self: &Arc<Self>, state: &mut StreamState, more: bool) {
        if state.outbox.is_empty() {
            state.unreported.report();
        } else {
            self.flush_or_drain_with(state, more);
        }
    }

    /// Returns true if the stream is open and has nothing to send. Its end then wakes the writer.
    pub(crate) fn is_idle(&self, cx: &Context<'_>) -> bool {
        let mut state = self.lock();
        if !state.writer.as_ref().is_some_and(|writer| writer.will_wake(cx.waker())) {
            state.writer = Some(cx.waker().clone());
        }
        state.end.is_none() && state.outbox.is_empty()
    }

    /// The free part of the window. If there is none, the writer is woken when the reader makes some.
    pub(crate) fn room(&self, cx: &Context<'_>) -> u64 {
        let mut state = self.lock();
        state.writer = Some(cx.waker().clone());
        state.wire.room()
    }

    /// Returns true if the producer may be asked for a message that cannot leave at once.
    #[inline]
    pub(super) fn may_ask_ahead(&self) -> bool {
        self.table.unsent.load(Ordering::Relaxed) <= UNSENT
    }

    /// Ready when the producer may be asked for its next message, or the stream has ended.
    #[inline]
    pub(crate) fn poll_demand(&self, cx: &mut Context<'_>) -> Poll<()> {
        // Usually it is asked ahead, so that the end of its messages need not wait for the reader.
        if self.may_ask_ahead() {
            return Poll::Ready(());
        }
        let mut state = self.lock();
        state.writer = Some(cx.waker().clone());
        if state.end.is_some() {
            return Poll::Ready(());
        }
        // The longest message must fit, or each waiting stream could take one from its producer.
        let may_write = state.wire.has_room() && state.grants.may_write() && state.ask_for_credit(self, usize::MAX / 2);
        if ready!(state.poll_flush(false, cx)).is_err() {
            return Poll::Ready(());
        }
        if may_write { state.outbox.poll_room(cx) } else { Poll::Pending }
    }
}

impl Holder for StreamCore {
    fn excess(&self) -> u64 {
        let state = self.lock();
        if state.is_confirmed() { 0 } else { state.received.excess }
    }

    fn reading(&self) -> &Arc<Reading> {
        &self.table.reading
    }

    fn drop_unread(self: Arc<Self>, quota: u64) {
        let state = self.lock();
        if state.is_confirmed() {
            // The Close has come since the search.
            return;
        }
        let (side, cost) = (state.side(), state.received.cost);
        let text = format!(
            "the {side} has no room for the unread messages of its streams, and this one had {cost} bytes: \
             read them sooner, use fewer streams, or raise the {side}'s receive_quota of {quota}"
        );
        self.lose_unread(state, Status::new(Code::ELIMIT, text));
    }
}

impl StreamCore {
    /// Drops the messages that wait, and breaks the stream.
    pub(super) fn lose_unread(self: &Arc<Self>, mut state: MutexGuard<'_, StreamState>, status: Status) {
        state.received.clear();
        state.on_loss(status.clone());
        if state.end.is_none() {
            self.break_off(state, status);
        } else {
            state.end = Some(StreamEnd::Broken(status));
        }
    }
}

/// The bytes that one waiting writer adds to those of its connection.
pub(crate) struct UnsentBytes {
    table: Arc<Streams>,
    bytes: usize,
}

impl UnsentBytes {
    pub(crate) fn new(stream: &StreamCore) -> Self {
        Self { table: stream.table.clone(), bytes: 0 }
    }

    /// Counts the frames that wait for the transport, and a message of `pending` bytes that waits for the window.
    pub(crate) fn update(&mut self, stream: &StreamCore, pending: usize) {
        self.set(pending + stream.lock().outbox.stuck());
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.table.unsent.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for UnsentBytes {
    fn drop(&mut self) {
        self.table.unsent.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
