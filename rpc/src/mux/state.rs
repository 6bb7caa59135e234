//! The state that a stream's halves share with its connection. Each transition is logged at `trace`.

use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;

use super::credit::account::Unreported;
use super::outbox::Outbox;
use super::received::Received;
use super::window_ends::Windows;
use crate::call::interrupt::given_up;
use crate::wire::Grants;
use crate::wire::control::Passes;
use crate::wire::stream::{Stream, StreamError};
use crate::{Code, Status};

/// How a stream ended.
#[derive(Debug, Clone)]
pub(crate) enum StreamEnd {
    /// Closed by either side.
    Closed,
    /// The peer said how: see [`StreamFrameKind::End`](crate::wire::StreamFrameKind::End).
    Said(Bytes),
    /// Broken by a reset, a lost connection, or a peer that broke the rules.
    Broken(Status),
}

impl StreamEnd {
    /// The error of a write after this end.
    pub(super) fn into_status(self) -> Status {
        match self {
            Self::Closed | Self::Said(_) => Status::new(Code::ECLOSE, "the stream is closed"),
            Self::Broken(status) => status,
        }
    }
}

/// What this side knows about the arrival of the messages that it has sent on a byte stream. See [`super::closing`].
pub(super) enum Delivery {
    Unknown,
    /// This side has closed the stream, and the peer will answer.
    Awaited,
    Known(Result<(), Status>),
    /// The peer has closed a [relayed](super::relayed) stream, and has received this many messages.
    Relayed(i64),
}

/// What this side may still add to the stream's outbox.
///
/// ```text
/// Opening ──response──▶ Open ──last request──▶ Finished
///    │ end                │ end                   │ end
///    ▼                    ▼                       │
/// ClosedEarly ─response─▶ Closed ◀────────────────┘
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendState {
    /// No frame may leave: the server has not sent the response, or the client has not received it.
    Opening,
    /// The stream has ended before that. A server keeps its last frame for then, and a client does not know whom to tell.
    ClosedEarly,
    Open,
    /// The client has no more requests. It still sends feedback, and its last frame.
    Finished,
    /// The outbox has had the last frame, or the peer needs none.
    Closed,
}

/// What the reader finds behind the messages that have arrived.
pub(super) enum RecvState {
    /// More messages, or the stream's end.
    Open,
    /// On the server: the requests have ended in this way. The server may still write.
    Finished(StreamEnd),
    /// A client's request could not be sent, or unread messages were dropped. Whatever the peer says at its end, the stream has failed.
    Lost(Status),
}

pub(crate) struct StreamState {
    pub(crate) wire: Stream,
    /// This is the server's side.
    pub(super) serves: bool,
    send: SendState,
    recv: RecvState,
    /// Why the stream is closed.
    pub(crate) end: Option<StreamEnd>,
    pub(super) delivery: Delivery,
    pub(super) received: Received,
    pub(super) grants: Grants,
    pub(super) passes: Passes,
    pub(super) unreported: Unreported,
    pub(super) windows: Windows,
    pub(super) outbox: Outbox,
    /// The producer itself has sent a message since the reader last waited.
    pub(super) has_asked: bool,
    /// A task sends what waits in the outbox.
    pub(super) draining: bool,
    /// When the last message was [forwarded](super::forwarding), if the stream has an idle timeout.
    pub(super) forwarded_at: Option<Instant>,
    pub(crate) reader: Option<Waker>,
    pub(crate) writer: Option<Waker>,
}

impl StreamState {
    pub(super) fn new(wire: Stream, serves: bool, outbox: Outbox) -> Self {
        Self {
            wire,
            serves,
            send: SendState::Opening,
            recv: RecvState::Open,
            end: None,
            delivery: Delivery::Unknown,
            received: Received::default(),
            grants: Grants::default(),
            passes: Passes::default(),
            unreported: Unreported::default(),
            windows: Windows::default(),
            outbox,
            has_asked: false,
            draining: false,
            forwarded_at: None,
            reader: None,
            writer: None,
        }
    }

    #[inline]
    pub(super) fn send(&self) -> SendState {
        self.send
    }

    pub(super) fn recv(&self) -> &RecvState {
        &self.recv
    }

    /// Returns true while frames have to wait for the response.
    #[inline]
    pub(super) fn is_gated(&self) -> bool {
        matches!(self.send, SendState::Opening | SendState::ClosedEarly)
    }

    /// Returns true if a client has dropped the stream, and could not tell the server.
    #[inline]
    pub(super) fn is_abandoned(&self) -> bool {
        self.send == SendState::ClosedEarly && !self.serves
    }

    fn set_send(&mut self, to: SendState) {
        let from = std::mem::replace(&mut self.send, to);
        log!(trace, stream = self.wire.id(), side = self.side(), ?from, ?to, end = ?self.ended(), "a stream changes its state");
    }

    /// The server has sent the response, or the client has received it.
    pub(super) fn on_response(&mut self) {
        match self.send {
            SendState::Opening => self.set_send(SendState::Open),
            SendState::ClosedEarly => self.set_send(SendState::Closed),
            SendState::Open | SendState::Finished | SendState::Closed => {}
        }
    }

    /// The client has no more requests. Returns false if that was so before, or the stream has ended.
    pub(crate) fn finish_sending(&mut self) -> bool {
        let was_open = self.send == SendState::Open;
        if was_open {
            self.set_send(SendState::Finished);
        }
        was_open
    }

    /// Both directions end. Only the first reason counts.
    pub(super) fn on_end(&mut self, end: StreamEnd) {
        let next = match self.send {
            SendState::Opening => SendState::ClosedEarly,
            SendState::Open | SendState::Finished => SendState::Closed,
            SendState::ClosedEarly | SendState::Closed => return,
        };
        self.end = Some(end);
        self.set_send(next);
    }

    /// The server gets no more requests. Only the first reason counts.
    pub(super) fn finish_receiving(&mut self, end: StreamEnd) {
        if matches!(self.recv, RecvState::Open) {
            log!(trace, stream = self.wire.id(), side = self.side(), "the requests of a stream have ended");
            self.recv = RecvState::Finished(end);
        }
    }

    pub(super) fn on_loss(&mut self, status: Status) {
        log!(trace, stream = self.wire.id(), side = self.side(), %status, "a stream has lost a message");
        self.recv = RecvState::Lost(status);
    }

    /// Returns true on the server of a method that is declared with `stream`. A client that leaves such a stream cancels its call.
    pub(super) fn serves_call(&self) -> bool {
        self.serves && self.wire.config().is_typed()
    }

    pub(super) fn side(&self) -> &'static str {
        if self.serves { "server" } else { "client" }
    }

    pub(super) fn too_long(&self, limit: usize) -> Status {
        let side = self.side();
        let text = format!("a message on the stream is longer than the {side}'s max_message of {limit} bytes");
        Status::new(Code::EMSGSIZE, text)
    }

    /// The status of a stream whose peer has broken a rule.
    pub(super) fn violation(&self, error: StreamError) -> Status {
        match error {
            StreamError::MessageTooLong { limit } => self.too_long(limit),
            StreamError::TooFarAhead { .. } => {
                let remedy = "give the writer a smaller window, or raise the reader's max_unconsumed";
                Status::new(Code::EREQUEST, format!("{error}: {remedy}"))
            }
            error => Status::new(Code::EREQUEST, error.to_string()),
        }
    }

    pub(super) fn ended(&self) -> Option<Status> {
        self.end.as_ref().map(|end| match end {
            StreamEnd::Closed if self.serves_call() => given_up(),
            end => end.clone().into_status(),
        })
    }

    /// Ready when the peer writes no more. Otherwise, the next message wakes the task.
    pub(crate) fn poll_end(&mut self, cx: &Context<'_>) -> Poll<StreamEnd> {
        match (&self.recv, &self.end) {
            (RecvState::Finished(end), _) | (RecvState::Open, Some(end)) => Poll::Ready(end.clone()),
            (RecvState::Lost(status), Some(_)) => Poll::Ready(StreamEnd::Broken(status.clone())),
            (RecvState::Open | RecvState::Lost(_), None) => {
                self.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Counts the `messages` whose frames come next.
    #[inline]
    pub(super) fn note_written(&mut self, messages: usize) {
        // The window is announced before the second message, because a stream with only one gains nothing from it.
        if (self.grants.written()..self.grants.written() + messages as u64).contains(&1) {
            self.wire.window_frame().into_iter().for_each(|meta| self.outbox.push(meta.to_frame()));
        }
        self.grants.note_written(messages);
    }

    /// Call this after frames have left the outbox.
    #[inline]
    pub(super) fn report_credit(&mut self) {
        if self.outbox.is_empty() {
            self.unreported.report();
        }
    }

    pub(super) fn poll_flush(&mut self, more: bool, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let flushed = self.outbox.poll_flush(more, cx);
        self.report_credit();
        flushed.map_err(|error| {
            // The rest of a broken message is useless.
            self.outbox.clear();
            ucrpc_transport::Error::from(error).into()
        })
    }
}

#[cfg(test)]
mod tests {
    use ucrpc_transport::{ConnectionConfig, Dispatcher, DispatcherConfig, ListenConfig, park_on};

    use super::*;
    use crate::wire::stream::StreamConfig;

    #[test]
    fn dropped_requests_do_not_look_complete() {
        let (on, address) = (Dispatcher::spawn(DispatcherConfig::default()).unwrap(), "mem://dropped-requests");
        let _listener = on.listen(address, ListenConfig::default()).unwrap();
        let connection = park_on(on.connect(address, ConnectionConfig::default())).unwrap();
        let wire = Stream::client(1, StreamConfig::default());
        let mut state = StreamState::new(wire, true, Outbox::new(connection.sender(), None));
        state.finish_receiving(StreamEnd::Said(Bytes::new()));
        state.on_loss(Code::ELIMIT.into());
        state.on_end(StreamEnd::Closed);
        std::assert_matches!(state.poll_end(&Context::from_waker(Waker::noop())), Poll::Ready(StreamEnd::Broken(_)));
    }
}
