//! The responses of a connection, on the thread of its dispatcher.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use ucrpc_transport::{Frame, SendError, Sender};

use super::brpc_codes::for_brpc;
use crate::call::{CallContext, Reply, encode_error, encode_signal, encode_success};
use crate::server::running::CallResult;
use crate::server::shared::ServerInner;
use crate::server::unread::Unread;
use crate::streams::{Accepted, Offered, Outbox, PROBE_ID, StreamCore, Streams, body, decode_head, frame, too_large};
use crate::wire::stream::response_frame;
use crate::wire::{Head, Limits, MessageBuf, Meta, Segments, Signal};
use crate::{Code, Status};

/// Where a reply goes.
pub(super) struct ReplyTo {
    pub(super) correlation_id: i64,
    /// The stream that the caller opens with the call. The reply travels inside it.
    pub(super) stream: Option<Arc<Offered>>,
}

impl ReplyTo {
    /// The open stream of a caller that is brpc, and does not know how a call goes on after its response.
    #[inline]
    fn plain_stream(&self) -> Option<&Arc<StreamCore>> {
        let opened = self.stream.as_ref()?.opened.get()?;
        Some(&opened.0).filter(|stream| !stream.tells_end())
    }
}

pub(super) struct Replies {
    pub(super) server: Arc<ServerInner>,
    pub(super) streams: Arc<Streams>,
    sender: Sender,
    outbox: RefCell<Outbox>,
    /// The responses in the outbox, as the server has counted them. Most connections never lack room, and have none.
    pub(super) unread: OnceCell<Arc<Unread>>,
    /// The session is reading requests. Their responses go out together at the end of its turn.
    collecting: Cell<bool>,
    /// Streams whose responses wait in the outbox.
    gates: RefCell<Vec<Accepted>>,
    /// Wakes the session, which waits for room and for the end of calls.
    pub(super) session: RefCell<Option<Waker>>,
    /// The client is ucrpc too: it understands signals, and gets every code as it is.
    pub(super) is_ucrpc: Cell<bool>,
    /// The client has said so. The next response says the same of this side.
    pub(super) hello_due: Cell<bool>,
    /// The client knows that without a response: from the handshake, or from [`Self::say_running`].
    is_introduced: Cell<bool>,
}

impl Replies {
    pub(super) fn new(server: Arc<ServerInner>, sender: Sender, is_ucrpc: bool) -> Self {
        let streams = Streams::new(server.limits, server.max_streams);
        Self {
            server,
            streams,
            outbox: RefCell::new(Outbox::new(sender.clone())),
            sender,
            unread: OnceCell::new(),
            collecting: Cell::new(false),
            gates: RefCell::default(),
            session: RefCell::new(None),
            is_ucrpc: Cell::new(is_ucrpc),
            hello_due: Cell::new(false),
            is_introduced: Cell::new(is_ucrpc),
        }
    }

    /// Keeps what is sent from now on, until [`Self::poll_flush`].
    pub(super) fn collect(&self) {
        self.collecting.set(true);
    }

    /// Sends what was collected or has waited for room. Ready when nothing waits any more.
    #[inline]
    pub(super) fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.collecting.set(false);
        let is_done = !self.has_backlog() && self.unread_bytes() == 0 && self.gates.borrow().is_empty();
        if is_done { Poll::Ready(()) } else { self.poll_backlog(cx) }
    }

    fn poll_backlog(&self, cx: &mut Context<'_>) -> Poll<()> {
        let flushed = loop {
            let flushed = self.outbox.borrow_mut().poll_flush(cx);
            match flushed {
                Poll::Ready(Err(error)) => self.replace(error),
                flushed => break flushed.map(drop),
            }
        };
        self.count_unread();
        ready!(flushed);
        if !self.gates.borrow().is_empty() {
            let gates = std::mem::take(&mut *self.gates.borrow_mut());
            gates.into_iter().for_each(Accepted::open);
        }
        Poll::Ready(())
    }

    /// Sends what the transport has room for.
    pub(super) fn flush(&self) {
        loop {
            let flushed = self.outbox.borrow_mut().flush();
            match flushed {
                Ok(_) => return,
                Err(error) => self.replace(error),
            }
        }
    }

    /// Answers a call whose response could not be sent.
    fn replace(&self, unsent: SendError) {
        let allowed = self.outbox.borrow().allowed();
        if let Some(answer) = instead(unsent, allowed, &self.server.limits) {
            self.outbox.borrow_mut().push(answer);
        }
    }

    #[inline]
    pub(super) fn push(&self, frame: Frame) {
        let mut outbox = self.outbox.borrow_mut();
        if self.collecting.get() {
            return outbox.push(frame);
        }
        // If other tasks are ready, more responses are likely in this turn.
        let more = ucrpc_transport::more_tasks();
        if let Err(error) = outbox.send(frame, more) {
            if let Some(answer) = instead(error, outbox.allowed(), &self.server.limits) {
                // It is short, so only the end of the connection could keep it.
                let _ = outbox.send(answer, more);
            }
        }
        if !outbox.is_empty() {
            drop(outbox);
            // The session's task may be in line behind many handlers, and the client must not be blamed for that time.
            self.flush();
            self.count_unread();
            self.wake_session();
        }
    }

    #[inline]
    fn count_unread(&self) {
        let now = self.outbox.borrow().stuck();
        let before = self.unread_bytes();
        if now > before {
            self.unread().add(now - before);
        } else if now < before {
            self.unread().remove(before - now);
        }
    }

    #[inline]
    fn unread_bytes(&self) -> usize {
        self.unread.get().map_or(0, |unread| unread.bytes())
    }

    pub(super) fn unread(&self) -> &Unread {
        self.unread.get_or_init(|| Unread::new(self.server.clone(), self.sender.dispatcher()))
    }

    #[inline]
    pub(super) fn has_backlog(&self) -> bool {
        !self.outbox.borrow().is_empty()
    }

    pub(super) fn wake_session(&self) {
        if let Some(waker) = &*self.session.borrow() {
            waker.wake_by_ref();
        }
    }

    fn signal(&self) -> Signal {
        if self.hello_due.replace(false) { Signal::Hello } else { Signal::None }
    }

    /// Answers with the result of a call. `more` says that other answers follow in this turn.
    #[inline]
    pub(super) fn answer(&self, to: ReplyTo, result: &mut CallResult, more: bool) {
        let Reply { result, context } = match result {
            Ok(reply) => reply,
            Err(status) => return self.refuse(to, status),
        };
        if let Some(stream) = to.plain_stream() {
            return stream.end_plainly(std::mem::replace(result, Err(Code::EINTERNAL.into())).map(MessageBuf::freeze));
        }
        let (id, signal, limits) = (to.correlation_id, self.signal(), &self.server.limits);
        let head = match result {
            Ok(message) => match encode_success(message, &context.response, id, signal, limits) {
                Ok(mut encoded) => {
                    if to.stream.is_none() && !self.has_backlog() && encoded.send_small(&self.sender, more) {
                        return;
                    }
                    Ok(encoded.into_head())
                }
                Err(status) => Err(encode_error(&status, id, signal, limits)),
            },
            Err(status) => Err(encode_error(&self.for_caller(status), id, signal, limits)),
        };
        self.queue_answer(to, head, context);
    }

    /// Sends a response through the outbox or inside its stream. `head` is that of a success or of an error.
    #[inline(never)]
    fn queue_answer(&self, to: ReplyTo, head: Result<Head, Head>, context: &mut CallContext) {
        let (accepted, ok) = (context.take_accepted(), head.is_ok());
        let server_id = context.response.stream.as_ref().map(|settings| settings.stream_id);
        let (Ok(head) | Err(head)) = head;
        let attachment = if ok { context.take_response_attachment() } else { Segments::new() };
        if let (Some(unread), None) = (self.unread.get(), &to.stream) {
            if let Err(status) = unread.check(head.len() + attachment.len()) {
                return self.refuse(to, &status);
            }
        }
        let ok = self.respond(to, head, attachment, server_id.filter(|_| ok)) && ok;
        if ok && self.has_backlog() {
            // The response waits for room, and the streams' messages must not overtake it.
            self.gates.borrow_mut().extend(accepted);
        } else if ok && !accepted.is_empty() {
            accepted.into_iter().for_each(Accepted::open);
        }
    }

    /// The status as the caller may see it.
    fn for_caller<'a>(&self, status: &'a Status) -> Cow<'a, Status> {
        if self.is_ucrpc.get() { Cow::Borrowed(status) } else { for_brpc(status) }
    }

    /// Answers with an error.
    pub(super) fn refuse(&self, to: ReplyTo, status: &Status) {
        self.refuse_with(to, &self.for_caller(status));
    }

    /// Answers with exactly this code.
    pub(super) fn refuse_with(&self, to: ReplyTo, status: &Status) {
        if let Some(stream) = to.plain_stream() {
            return stream.reset();
        }
        let head = encode_error(status, to.correlation_id, self.signal(), &self.server.limits);
        self.respond(to, head, Segments::new(), None);
    }

    /// Sends a response. False if it is too large for its stream, and the caller gets an error.
    #[inline]
    fn respond(&self, to: ReplyTo, head: Head, attachment: Segments, accepted: Option<i64>) -> bool {
        let Some(stream) = to.stream else {
            self.push(frame(head, attachment));
            return true;
        };
        let data: Segments = head.into_pieces().chain(attachment.into_vec()).collect();
        if let Some(open) = stream.opened.get() {
            open.0.end_with(data);
            return true;
        }
        let (len, most) = (data.len(), self.outbox.borrow().room(&self.server.limits));
        let fits = len <= most;
        let (data, accepted) = if fits {
            (data, accepted)
        } else {
            let status = too_large("response", len as u64, "client", most as u64).after_handler(true);
            (encode_error(&status, to.correlation_id, Signal::None, &self.server.limits).bytes.into(), None)
        };
        if let Ok(head) = response_frame(stream.client, accepted).encode_head(data.len(), &self.server.limits) {
            self.push(Frame::new(head, body(data)));
        }
        if accepted.is_some() {
            // The stream's first message must not overtake the response.
            self.flush();
        }
        fits
    }

    /// Tells a client that is ucrpc that a handler runs and has to wait, if the client needs to know. It cannot cancel before
    /// it knows that this side is ucrpc, and an upload outlasts its channel's timeout only while its handler runs.
    pub(super) fn say_running(&self, to: &ReplyTo) {
        let is_opening = to.stream.as_ref().is_some_and(|stream| stream.opened.get().is_none());
        if (is_opening || !self.is_introduced.get()) && self.is_ucrpc.get() && to.correlation_id != PROBE_ID {
            self.is_introduced.set(true);
            self.push(Frame::from(encode_signal(Signal::Hello, to.correlation_id)));
        }
    }
}

/// The error for a caller whose response is larger than its side accepts. `None` if the connection has ended, which the
/// session notices when it reads.
#[cold]
fn instead(unsent: SendError, allowed: u64, limits: &Limits) -> Option<Frame> {
    let SendError::TooLarge(frame, _) = unsent else { return None };
    let mut meta = Meta::default();
    // This cannot fail: the frame is one of ours.
    let _ = decode_head(&frame.head, frame.body.len() as usize, limits, &mut meta);
    let status = too_large("response", frame.len(), "client", allowed).after_handler(true);
    Some(Frame::from(encode_error(&status, meta.correlation_id, meta.signal, limits).bytes))
}
