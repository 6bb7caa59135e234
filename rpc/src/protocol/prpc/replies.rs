//! The running calls of a connection, and its responses. All on the thread of its dispatcher.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use slab::Slab;
use ucrpc_transport::{Frame, SendError, Sender};

use super::brpc_codes::for_brpc;
use super::outbox::Outbox;
use super::parts::{body, frame, too_large};
use super::streams::{Offered, StreamCore, Streams};
use crate::Status;
use crate::alarm::Deadlines;
use crate::call::{Accepted, Reply};
use crate::codec::{encode_error, encode_response_with, encode_signal};
use crate::server::{Pause, Running, ServerInner, ServerPhase, Unread, count};
use crate::wire::stream::response_frame;
use crate::wire::{Head, Limits, MessageBuf, PlainMeta, RpcMeta, Segments, Signal, parse_here};

/// The id of the call with which a client asks whether a server speaks this protocol. It takes the first frame for the answer.
pub(crate) const PROBE_ID: i64 = 1;

/// Where a reply goes.
#[derive(Clone)]
pub(super) struct ReplyTo {
    pub(super) correlation_id: i64,
    /// The stream that the caller opens with the call. The reply travels inside it.
    pub(super) stream: Option<Arc<Offered>>,
}

impl ReplyTo {
    /// The open stream of a caller that is brpc, and does not know how a call goes on after its response.
    fn plain_stream(&self) -> Option<&Arc<StreamCore>> {
        let opened = self.stream.as_ref()?.opened.get()?;
        Some(&opened.0).filter(|stream| !stream.tells_end())
    }
}

/// A call whose handler did not end at its first poll.
struct Waiting {
    /// `None` while it is polled, and after its end.
    call: RefCell<Option<Running>>,
    waker: RefCell<Option<Waker>>,
    pause: RefCell<Pause>,
    to: ReplyTo,
    deadline: Option<Instant>,
}

#[derive(Default)]
struct RunningCalls {
    running: Slab<Rc<Waiting>>,
    /// The latest call with each id, for cancelling.
    by_id: HashMap<i64, usize>,
    deadlines: Deadlines,
}

pub(super) struct Replies {
    pub(super) server: Arc<ServerInner>,
    pub(super) streams: Arc<Streams>,
    sender: Sender,
    calls: RefCell<RunningCalls>,
    outbox: RefCell<Outbox>,
    /// The responses in the outbox, as the server has counted them. Most connections never lack room, and have none.
    unread: OnceCell<Arc<Unread>>,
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
    pub(super) fn new(server: Arc<ServerInner>, sender: Sender, is_ucrpc: bool) -> Rc<Self> {
        let streams = Streams::new(server.limits, server.max_streams);
        Rc::new(Self {
            server,
            streams,
            calls: RefCell::default(),
            outbox: RefCell::new(Outbox::new(sender.clone())),
            sender,
            unread: OnceCell::new(),
            collecting: Cell::new(false),
            gates: RefCell::default(),
            session: RefCell::new(None),
            is_ucrpc: Cell::new(is_ucrpc),
            hello_due: Cell::new(false),
            is_introduced: Cell::new(is_ucrpc),
        })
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
        // While other calls run, more responses are likely in this turn.
        let more = !self.calls.borrow().running.is_empty();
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

    fn wake_session(&self) {
        if let Some(waker) = &*self.session.borrow() {
            waker.wake_by_ref();
        }
    }

    fn signal(&self) -> Signal {
        if self.hello_due.replace(false) { Signal::Hello } else { Signal::None }
    }

    /// Answers a call without a stream, if its reply is a small message and can leave at once. Otherwise returns false.
    #[inline(always)]
    pub(super) fn answer_small(&self, correlation_id: i64, result: &mut Result<Reply, Status>, more: bool) -> bool {
        let Ok(Reply { result: Ok(message), context }) = result else { return false };
        let is_plain = context.has_plain_response() && !self.hello_due.get() && !self.has_backlog();
        let meta = PlainMeta { correlation_id, request: None };
        is_plain
            && message.small_frame(meta, &self.server.limits).is_some_and(|frame| self.sender.send_small(frame, more))
    }

    /// Answers with a handler's result. `more` says that other answers follow in this turn.
    pub(super) fn answer(&self, to: ReplyTo, mut result: Result<Reply, Status>, more: bool) {
        if to.stream.is_none() && self.answer_small(to.correlation_id, &mut result, more) {
            return;
        }
        match result {
            Ok(reply) => self.reply(to, reply),
            Err(status) => self.refuse(to, &status),
        }
    }

    #[inline]
    fn reply(&self, to: ReplyTo, mut reply: Reply) {
        if let Some(stream) = to.plain_stream() {
            return stream.end_plainly(reply.result.map(MessageBuf::freeze));
        }
        if let Err(status) = &mut reply.result {
            *status = self.for_caller(status).into_owned();
        }
        let accepted = reply.context.take_accepted();
        let (ok, server_id) = (reply.result.is_ok(), reply.context.response.stream.as_ref().map(|s| s.stream_id));
        let (head, attachment) = encode_response_with(reply, to.correlation_id, self.signal(), &self.server.limits);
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
    fn refuse_with(&self, to: ReplyTo, status: &Status) {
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
    fn say_running(&self, to: &ReplyTo) {
        let is_opening = to.stream.as_ref().is_some_and(|stream| stream.opened.get().is_none());
        if (is_opening || !self.is_introduced.get()) && self.is_ucrpc.get() && to.correlation_id != PROBE_ID {
            self.is_introduced.set(true);
            self.push(Frame::from(encode_signal(Signal::Hello, to.correlation_id)));
        }
    }

    /// Goes on with a call as a local task.
    pub(super) fn keep(self: &Rc<Self>, call: Running, to: ReplyTo) {
        self.say_running(&to);
        let (deadline, id) = (call.deadline(), to.correlation_id);
        let (waker, pause) = Default::default();
        let running = Rc::new(Waiting { call: RefCell::new(Some(call)), waker, pause, to, deadline });
        let key = {
            let RunningCalls { running: all, by_id, deadlines } = &mut *self.calls.borrow_mut();
            let key = all.insert(running.clone());
            by_id.insert(id, key);
            if running.deadline.is_some_and(|at| deadlines.add(at, key)) {
                self.wake_session();
            }
            key
        };
        let replies = self.clone();
        let task = std::future::poll_fn(move |cx| running.poll(&replies, key, cx));
        if let Err(error) = ucrpc_transport::spawn_local(task) {
            log!(error, %error, "a session runs outside its dispatcher");
            self.finish(key);
        }
    }

    fn finish(&self, key: usize) -> Option<Rc<Waiting>> {
        let (gone, empty) = {
            let mut calls = self.calls.borrow_mut();
            let gone = calls.running.try_remove(key)?;
            if calls.by_id.get(&gone.to.correlation_id) == Some(&key) {
                calls.by_id.remove(&gone.to.correlation_id);
            }
            (gone, calls.running.is_empty())
        };
        if empty && self.server.life.phase() != ServerPhase::Running {
            self.wake_session();
        }
        Some(gone)
    }

    /// Drops a handler because of `status`. Its task then finds nothing to poll, and ends.
    fn drop_call(&self, key: usize, status: &Status) -> Option<ReplyTo> {
        let running = self.finish(key)?;
        if let Some(call) = running.call.take() {
            call.end(status);
        }
        if let Some(waker) = running.waker.take() {
            waker.wake();
        }
        Some(running.to.clone())
    }

    /// Drops the handler of a call whose caller has given up.
    pub(super) fn cancel(&self, correlation_id: i64) {
        let key = self.calls.borrow().by_id.get(&correlation_id).copied();
        let status = Status::cancelled("the caller gave up");
        if key.and_then(|key| self.drop_call(key, &status)).is_some() {
            count(&self.server.counters.cancelled);
        }
    }

    /// Drops all handlers because of `status`. Their callers get it if they are still `there`.
    pub(super) fn drop_all(&self, status: &Status, there: bool) {
        let keys: Vec<_> = self.calls.borrow().running.iter().map(|(key, _)| key).collect();
        for key in keys {
            if let Some(to) = self.drop_call(key, status) {
                count(&self.server.counters.cancelled);
                if there {
                    // The server itself ends here, and brpc's client is right to go elsewhere.
                    self.refuse_with(to, status);
                }
            }
        }
    }

    /// When to call [`Self::expire`].
    #[inline]
    pub(super) fn armed(&self) -> Option<Instant> {
        self.calls.borrow().deadlines.armed()
    }

    /// Drops handlers whose deadline has passed.
    pub(super) fn expire(&self, now: Instant) {
        let mut due = Vec::new();
        {
            let RunningCalls { running, deadlines, .. } = &mut *self.calls.borrow_mut();
            deadlines.expire(now, |key, at| {
                let waits = running.get(key).is_some_and(|running| running.deadline == Some(at));
                due.extend(waits.then_some(key));
            });
        }
        let status = Status::deadline_exceeded("the deadline passed before the handler ended").after_handler(true);
        for key in due {
            if let Some(to) = self.drop_call(key, &status) {
                count(&self.server.counters.expired);
                self.refuse(to, &status);
            }
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.calls.borrow().running.is_empty() && !self.has_backlog() && self.streams.len() == 0
    }
}

/// The error for a caller whose response is larger than its side accepts. `None` if the connection has ended, which the
/// session notices when it reads.
#[cold]
fn instead(unsent: SendError, allowed: u64, limits: &Limits) -> Option<Frame> {
    let SendError::TooLarge(frame, _) = unsent else { return None };
    let mut meta = RpcMeta::default();
    // This cannot fail: the frame is one of ours.
    let _ = parse_here(&frame.head, limits, &mut meta);
    let status = too_large("response", frame.len(), "client", allowed).after_handler(true);
    Some(Frame::from(encode_error(&status, meta.correlation_id, meta.signal, limits).bytes))
}

impl Waiting {
    fn poll(&self, replies: &Replies, key: usize, cx: &mut Context<'_>) -> Poll<()> {
        let Some(mut call) = self.call.take() else { return Poll::Ready(()) };
        if self.waker.borrow().is_none() {
            *self.waker.borrow_mut() = Some(cx.waker().clone());
        }
        // Streams have backpressure of their own.
        let unread = replies.unread.get().filter(|_| self.to.stream.is_none());
        let is_paused = unread.is_some_and(|unread| self.pause.borrow_mut().poll(unread, cx).is_pending());
        match if is_paused { Poll::Pending } else { call.poll(cx) } {
            Poll::Pending => {
                *self.call.borrow_mut() = Some(call);
                Poll::Pending
            }
            Poll::Ready(result) => {
                replies.finish(key);
                replies.answer(self.to.clone(), result, ucrpc_transport::more_tasks());
                Poll::Ready(())
            }
        }
    }
}
