//! A connection of a server. Its session reads requests and starts handlers, on the dispatcher.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use ucrpc_transport::{Body, Connection, Frame, Frames, Protocol, Sender};

use super::arrivals::Arrivals;
use super::gate::Gate;
use super::methods::MethodCache;
use super::replies::{Replies, ReplyTo};
use super::tasks::CallTasks;
use crate::alarm::Alarm;
use crate::call::shutdown::{ServerPhase, Ticket};
use crate::call::{Attachment, CallContext, Deadline, Peer, bad_request, check_request, encode_signal};
use crate::codec::CompressType;
use crate::server::dispatch::{KnownMethod, Method};
use crate::server::overload::busy_since;
use crate::server::running::Cancel;
use crate::server::shared::ServerInner;
use crate::server::stats::count;
use crate::server::unpack::{self, Unpacking};
use crate::streams::{Backpressure, Incoming, Offered, OpeningEnd, StreamHost, decode_head, disown, split_payload};
use crate::wire::{Layout, Meta, Signal, WireError};
use crate::{Code, Status};

/// Frames read in one turn. Then other tasks of the dispatcher get their turn, and the responses so far go out, so that
/// the client can work on them while this side reads on.
const FRAMES_PER_TURN: usize = 32;

/// When handlers have taken this long in one turn, the dispatcher reads its sockets before it goes on. Nobody could tell how
/// long a request has waited there.
const LONG_TURN: Duration = Duration::from_millis(1);

type Closing = Pin<Box<dyn Future<Output = ()>>>;

pub(super) struct Session {
    /// A shutdown waits until `server` is dropped, so these references to services go first.
    methods: MethodCache,
    /// A call whose message another thread decompresses. The session reads no frames until that is done.
    parked: Option<Box<Parked>>,
    server: Arc<ServerInner>,
    sender: Sender,
    frames: Frames,
    peer: Arc<Peer>,
    tasks: Rc<CallTasks>,
    ticket: Ticket,
    alarm: Alarm,
    arrivals: Arrivals,
    backpressure: Backpressure,
    /// `None` once the client is let in.
    gate: Option<Box<Gate>>,
    /// No frame has arrived completely, so the client may still turn out to be ucrpc.
    is_new: bool,
    told: bool,
    /// The client has sent an invalid frame.
    is_broken: bool,
    closing: Option<Closing>,
    /// Waits until it is the turn of the next large message.
    rest: Option<Closing>,
    /// Bytes decompressed in this turn, counted before and after decompression.
    unpacked: Cell<usize>,
}

/// A call whose message another thread decompresses.
struct Parked {
    method: KnownMethod,
    context: CallContext,
    message: Unpacking,
    to: ReplyTo,
    at: Instant,
}

/// The message of a request.
enum Message {
    Ready(Bytes),
    Unpacking(Unpacking),
}

/// Serves a connection until it ends. Runs on the connection's dispatcher.
///
/// This is not an `async fn`, because its future would keep room for the arguments for as long as the connection lives.
pub(crate) fn serve(server: Arc<ServerInner>, ticket: Ticket, connection: Connection) -> impl Future<Output = ()> {
    count(&server.counters.connections);
    let is_native = connection.info().is_some_and(|info| info.framing.is_none());
    let (sender, receiver) = connection.split();
    let peer = Arc::new(Peer::new(&server.life, &sender));
    ticket.observe(&sender);
    receiver.serve(|frames| Session {
        tasks: CallTasks::new(Replies::new(server.clone(), sender.clone(), is_native), sender.dispatcher()),
        peer,
        ticket,
        alarm: Alarm::default(),
        arrivals: Arrivals::default(),
        backpressure: Backpressure::default(),
        gate: server.authenticator.is_some().then(Box::default),
        is_new: !is_native,
        told: false,
        closing: None,
        parked: None,
        rest: None,
        unpacked: Cell::new(0),
        methods: MethodCache::default(),
        server,
        sender,
        frames,
        is_broken: false,
    })
}

impl Drop for Session {
    fn drop(&mut self) {
        // Dropping what the application has left in a call may need the runtime.
        let _runtime = self.server.handlers.enter();
        let status = self.sender.error().map_or(Code::ECLOSE.into(), Status::from);
        self.tasks.cancel_all(Cancel::Disconnected(&status));
        self.tasks.replies.streams.end(&status);
    }
}

impl Protocol for Session {
    fn read(&mut self, cx: &mut Context<'_>) {
        let tasks = self.tasks.clone();
        let replies = &tasks.replies;
        let _runtime = replies.server.handlers.enter();
        // The session reads no requests while replies wait for room in the transport.
        if replies.has_backlog() || self.is_broken {
            return;
        }
        replies.collect();
        self.unpacked.set(0);
        let (now, mut count) = (ucrpc_transport::turn_began(), 0);
        while self.read_one(now, cx) {
            count += 1;
            let is_long = busy_since(now).is_some_and(|busy| busy > LONG_TURN);
            if is_long {
                self.frames.read_soon();
            }
            if is_long || count == FRAMES_PER_TURN || self.unpacked.get() >= unpack::AT_ONCE {
                self.arrivals.note(&self.frames, now);
                if is_long && self.gate.is_none() {
                    self.arrivals.read_ahead(&mut self.frames, &self.tasks.dispatcher, now);
                }
                self.frames.later();
                break;
            }
        }
        // If something still waits, this also makes sure that the session is woken when there is room.
        let _ = replies.poll_flush(cx);
        if self.is_broken || (count > 0 && (std::mem::take(&mut self.is_new) || self.told || self.closing.is_some())) {
            cx.waker().wake_by_ref();
        }
    }

    fn postponed(&mut self) {
        // The gate keeps its own time.
        if self.gate.is_none() {
            self.arrivals.note(&self.frames, ucrpc_transport::turn_began());
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let tasks = self.tasks.clone();
        let replies = &tasks.replies;
        let _runtime = replies.server.handlers.enter();
        self.ticket.note(cx);
        if replies.session.borrow().is_none() {
            *replies.session.borrow_mut() = Some(cx.waker().clone());
            replies.streams.when_empty(cx.waker());
        }
        if replies.poll_flush(cx).is_ready() && (self.frames.left() > 0 || self.holds_a_request()) {
            self.read(cx);
        }
        if self.is_broken || (self.frames.end().is_some() && !self.holds_a_request()) {
            return Poll::Ready(());
        }
        self.poll_end(cx)
    }
}

impl Session {
    /// Handles the next frame. Returns false if there is none, or it has to wait.
    #[inline]
    fn read_one(&mut self, now: Instant, cx: &mut Context<'_>) -> bool {
        if self.parked.is_some() || self.gate.is_some() || self.arrivals.has_read_ahead() || self.backpressure.is_on() {
            return self.read_any(now, cx);
        }
        let Some(head) = self.frames.pop_head() else { return self.frames.left() > 0 && self.read_any(now, cx) };
        let at = self.arrivals.of_last(&self.frames, now);
        self.on_frame(head, None, at, cx);
        !self.is_broken
    }

    /// Does the same in the less usual cases.
    #[inline(never)]
    fn read_any(&mut self, now: Instant, cx: &mut Context<'_>) -> bool {
        if (self.parked.is_some() && !self.resume(cx)) || self.backpressure.poll(cx).is_pending() {
            return false;
        }
        let next = match &mut self.gate {
            None => self.arrivals.pop(&mut self.frames, now),
            Some(gate) => gate.next(&self.server, &mut self.frames, &mut self.peer, &self.tasks.dispatcher, cx),
        };
        let Some((Frame { head, mut body }, at)) = next else { return false };
        self.on_frame(head, (!matches!(body, Body::Empty)).then_some(&mut body), at, cx);
        !self.is_broken
    }

    /// Handles a frame. A request is refused, started, or parked until its message is decompressed.
    #[inline(never)]
    fn on_frame(&mut self, mut head: Bytes, body: Option<&mut Body>, at: Instant, cx: &mut Context<'_>) {
        let (mut meta, body_len) = (Meta::default(), body.as_ref().map_or(0, |body| body.len() as usize));
        let layout = match decode_head(&head, body_len, &self.server.limits, &mut meta) {
            Ok(Incoming::Call(layout)) if meta.request.is_some() => layout,
            other => return self.on_other(other, &meta, &head, take(body)),
        };
        if !self.greet(&meta) {
            return;
        }
        let (server, replies, to) = (&self.server, &self.tasks.replies, reply_to(&meta));
        let (method, name) = match self.methods.get(meta.names()) {
            Some(known) => match server.check_running() {
                Ok(()) => (known.of(server), known.name()),
                Err(status) => return replies.refuse(to, &status),
            },
            None => match self.methods.resolve(server, &meta) {
                Ok(found) => found,
                Err(status) => return replies.refuse(to, &status),
            },
        };
        let deadline = Deadline::from_wire(meta.request.as_ref().and_then(|request| request.timeout_ms), at);
        let mut context = CallContext::received(name, &meta, deadline, self.peer.clone());
        if let Some(offered) = &to.stream {
            context.set_stream_host(self.stream_host(offered, to.correlation_id));
        }
        let message = if body.is_none() && layout.body_len == 0 && !self.needs_check(&meta, layout) {
            drop(meta);
            head.advance(layout.message_at());
            head
        } else {
            match self.read_payload((&meta, layout), (&head, take(body)), method, &mut context, at, cx) {
                Ok(Message::Ready(message)) => message,
                Ok(Message::Unpacking(message)) => {
                    self.parked = Some(Box::new(Parked { method: method.keep(), context, message, to, at }));
                    return;
                }
                Err(status) => return replies.refuse(to, &status),
            }
        };
        self.start(method, context, message, to, at, cx);
    }

    /// Handles a frame that is no valid request.
    #[inline(never)]
    fn on_other(&mut self, incoming: Result<Incoming, WireError>, meta: &Meta<'_>, head: &Bytes, body: Body) {
        let replies = &self.tasks.replies;
        match incoming {
            _ if matches!(body, Body::Pending(_)) => {
                self.disconnect(&"the application's planner left a body at the client")
            }
            Err(error) => self.disconnect(&error),
            Ok(Incoming::Stream(stream)) => {
                let (_, data) = split_payload(head.clone(), body.into_bytes().unwrap_or_default(), stream.layout);
                // A server makes no calls, so no stream brings it a response.
                if let Some(OpeningEnd::Dropped(..)) = replies.streams.on_frame(&self.sender, &stream.meta, data) {
                    disown(&self.sender, &stream.meta);
                }
                self.backpressure.check(&replies.streams, &self.tasks.dispatcher);
            }
            Ok(Incoming::Reject(error)) => self.refuse(meta, &Status::new(Code::EREQUEST, error.to_string())),
            Ok(Incoming::Refused(refused)) => {
                let status = refused.to_status(Code::EREQUEST, "request", "server");
                match &refused.stream {
                    Some(stream) => drop(replies.streams.refuse(&self.sender, stream, status)),
                    None => self.refuse(meta, &status),
                }
            }
            Ok(Incoming::Call(_)) if meta.signal == Signal::Cancel => self.tasks.cancel(meta.correlation_id),
            Ok(Incoming::Call(_)) => {
                count(&self.server.counters.bad_frames);
                if meta.response.is_none() && meta.signal == Signal::None {
                    replies.refuse(reply_to(meta), &Status::new(Code::EREQUEST, "the frame has no request"));
                }
            }
        }
    }

    #[cold]
    fn disconnect(&mut self, error: &dyn std::fmt::Display) {
        let status = Status::new(Code::EREQUEST, error.to_string());
        log!(debug, peer = self.peer.remote(), %status, "a client sent an invalid frame, and is disconnected");
        count(&self.server.counters.bad_frames);
        self.sender.abort();
        self.is_broken = true;
    }

    /// Notes what the first requests say about the client. False if it is not let in.
    #[inline]
    fn greet(&mut self, meta: &Meta<'_>) -> bool {
        if meta.signal == Signal::Hello && !self.tasks.replies.is_ucrpc.replace(true) {
            self.tasks.replies.hello_due.set(true);
        }
        self.gate.is_none() || self.let_in(meta)
    }

    /// Acts on the authenticator's verdict. False if it refuses the request.
    #[cold]
    fn let_in(&mut self, meta: &Meta<'_>) -> bool {
        let Some(Err(status)) = self.gate.as_ref().map(|gate| gate.verdict()) else {
            self.gate = None;
            return true;
        };
        if status.code() == Code::ERPCAUTH || !self.tasks.replies.is_ucrpc.get() {
            self.close();
        } else if !std::mem::replace(&mut self.told, true) {
            // The client may be a good one. It closes the connection itself, so that each of its calls gets this answer.
            self.tasks.replies.push(Frame::from(encode_signal(Signal::GoAway, 0)));
        }
        self.tasks.replies.refuse(reply_to(meta), &status);
        self.tasks.replies.flush();
        false
    }

    /// Refuses a request that cannot be taken. Later ones need not repeat what this one says about the client.
    #[cold]
    fn refuse(&mut self, meta: &Meta<'_>, status: &Status) {
        count(&self.server.counters.bad_frames);
        if meta.request.is_none() {
            // It does not say whom to answer.
            log!(debug, peer = self.peer.remote(), %status, "a client sent an invalid frame, which is skipped");
        } else if self.greet(meta) {
            self.tasks.replies.refuse(reply_to(meta), status);
        }
    }

    /// Returns false if a request's message goes to its handler as it is.
    #[inline]
    fn needs_check(&self, meta: &Meta<'_>, layout: Layout) -> bool {
        meta.compress_type | meta.checksum_type | meta.content_type != 0
            || layout.message_len as usize > self.server.max_message
    }

    /// Puts a request's attachment into its context, and verifies and decompresses its message.
    #[inline(never)]
    fn read_payload(
        &self,
        (meta, layout): (&Meta<'_>, Layout),
        (head, body): (&Bytes, Body),
        method: Method<'_>,
        context: &mut CallContext,
        at: Instant,
        cx: &Context<'_>,
    ) -> Result<Message, Status> {
        let (message, attachment) = match body {
            // `OnDemand` has looked at the head, and left the attachment at the client.
            Body::Pending(body) => (head.slice(layout.message_at().min(head.len())..), Attachment::AtClient(body)),
            body => {
                let (message, attachment) = split_payload(head.clone(), body.into_bytes().unwrap_or_default(), layout);
                (message, Attachment::Here(attachment))
            }
        };
        let message = if self.needs_check(meta, layout) {
            // This can cost much, so ask first whether the server takes calls at all.
            self.arrivals.admit(&self.frames, method, (at, context.deadline()), 0)?;
            self.decompress(check_request(meta, &message, attachment.arrived())?, message, cx)?
        } else {
            Message::Ready(message)
        };
        context.set_request_attachment(if method.is_on_demand() { attachment.on_demand() } else { attachment });
        Ok(message)
    }

    /// Decompresses a message, or hands it to another thread if that would take long.
    fn decompress(&self, how: CompressType, message: Bytes, cx: &Context<'_>) -> Result<Message, Status> {
        let (max, add_work) =
            (self.server.max_message, |bytes: &Bytes| self.unpacked.set(self.unpacked.get() + bytes.len()));
        let result = if how == CompressType::None {
            how.decompress(message, max)
        } else {
            add_work(&message);
            let Some(result) = unpack::at_once(how, &message, max) else {
                return Ok(Message::Unpacking(Unpacking::start(&self.server, how, message, cx.waker())));
            };
            result.inspect(add_work)
        };
        result.map(Message::Ready).map_err(|error| bad_request(&error))
    }

    fn stream_host(&self, offered: &Arc<Offered>, correlation_id: i64) -> StreamHost {
        StreamHost {
            streams: self.tasks.replies.streams.clone(),
            sender: self.sender.clone(),
            streaming: self.server.streaming,
            offered: offered.clone(),
            correlation_id,
            signal: if self.tasks.replies.is_ucrpc.get() { Signal::Hello } else { Signal::None },
            accepted: Vec::new(),
        }
    }

    /// Runs a call's handler until it ends or has to wait, if the server admits the call.
    #[inline(always)]
    fn start(
        &self,
        method: Method<'_>,
        context: CallContext,
        message: Bytes,
        to: ReplyTo,
        at: Instant,
        cx: &Context<'_>,
    ) {
        let bytes = message.len() + context.attachment_len();
        match self.arrivals.admit(&self.frames, method, (at, context.deadline()), bytes) {
            Ok(call) => self.tasks.start(call, context, message, to, self.frames.left() > 0, cx.waker()),
            Err(status) => self.tasks.replies.refuse(to, &status),
        }
    }

    /// Goes on with the call that was parked. False if it has to wait longer.
    #[inline(never)]
    fn resume(&mut self, cx: &mut Context<'_>) -> bool {
        while let Some(at) = unpack::next() {
            let dispatcher = &self.tasks.dispatcher;
            let rest = self.rest.get_or_insert_with(|| Box::pin(dispatcher.sleep_until(at)));
            if rest.as_mut().poll(cx).is_pending() {
                return false;
            }
            self.rest = None;
        }
        let Some(result) = self.parked.as_ref().and_then(|parked| parked.message.poll()) else { return false };
        let Some(Parked { method, context, to, at, .. }) = self.parked.take().map(|parked| *parked) else {
            return true;
        };
        match result.and_then(|unpacked| self.server.check_running().map(|()| unpacked.into_message())) {
            Ok(message) => unpack::serve(|| self.start(method.of(&self.server), context, message, to, at, cx)),
            Err(status) => self.tasks.replies.refuse(to, &status),
        }
        true
    }

    /// Ends the connection when the server stops.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let phase = self.server.life.phase();
        let is_ucrpc = self.tasks.replies.is_ucrpc.get();
        if self.is_new && phase == ServerPhase::Draining && self.closing.is_none() {
            // The connection has opened with the first bytes of a request, which must get its answer.
            return Poll::Pending;
        }
        if phase >= ServerPhase::Draining && !std::mem::replace(&mut self.told, true) && is_ucrpc {
            self.tasks.replies.push(Frame::from(encode_signal(Signal::GoAway, 0)));
        }
        if phase == ServerPhase::Stopped {
            self.tasks.cancel_all(Cancel::Shutdown);
        }
        // A client that understands signals closes the connection itself after its last response. This way it loses no
        // calls.
        let done = phase == ServerPhase::Stopped || (phase == ServerPhase::Draining && !is_ucrpc && self.is_idle());
        if done && (!self.tasks.replies.has_backlog() || self.poll_patience(cx).is_ready()) {
            self.close();
        }
        match &mut self.closing {
            Some(closing) => closing.as_mut().poll(cx),
            None => Poll::Pending,
        }
    }

    /// Ready if the client has stopped reading its responses. It must not keep the server from stopping.
    fn poll_patience(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.alarm.poll(&self.tasks.dispatcher, Some(self.tasks.replies.unread().patient_until()), cx)
    }

    fn holds_a_request(&self) -> bool {
        let is_at_gate = self.gate.as_ref().is_some_and(|gate| gate.holds_a_request());
        self.parked.is_some() || is_at_gate || self.arrivals.has_read_ahead()
    }

    fn is_idle(&self) -> bool {
        let replies = &self.tasks.replies;
        self.tasks.is_empty() && !replies.has_backlog() && replies.streams.len() == 0 && !self.holds_a_request()
    }

    fn close(&mut self) {
        let sender = self.sender.clone();
        self.closing.get_or_insert_with(|| Box::pin(async move { drop(sender.close().await) }));
    }
}

fn take(body: Option<&mut Body>) -> Body {
    body.map_or(Body::Empty, |body| std::mem::replace(body, Body::Empty))
}

#[inline]
fn reply_to(meta: &Meta<'_>) -> ReplyTo {
    let offered = |id| Arc::new(Offered { client: id, opened: OnceLock::new() });
    let stream = meta.stream_settings.as_ref().map(|settings| offered(settings.stream_id));
    ReplyTo { correlation_id: meta.correlation_id, stream }
}
