//! A connection of a server. Its session reads requests and starts handlers, on the dispatcher.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use ucrpc_transport::{Body, Connection, Dispatcher, Frame, Frames, PendingBody, Protocol, Sender};

use super::arrivals::Arrivals;
use super::gate::Gate;
use super::replies::{Replies, ReplyTo};
use super::streams::{Backpressure, Offered, OpeningEnd, disown};
use super::unpack::{self, Unpacking};
use super::{Incoming, rest_of, take_apart};
use crate::alarm::Alarm;
use crate::call::{Attachment, CallContext, Deadline, Peer, Reply, StreamHost};
use crate::codec::{CompressType, bad_request, check_request, encode_signal};
use crate::server::{Admitted, KnownMethod, Method, ServerInner, ServerPhase, Started, Ticket, busy_since, count};
use crate::wire::{Found, Names, PlainRequest, RequestMeta, RpcMeta, Signal, parse_here, plain_request};
use crate::{Code, Status};

/// Frames read in one turn. Then other tasks of the dispatcher get their turn, and the responses so far go out, so that
/// the client can work on them while this side reads on.
const FRAMES_PER_TURN: usize = 32;

/// When handlers have taken this long in one turn, the dispatcher reads its sockets before it goes on. Nobody could tell how
/// long a request has waited there.
const LONG_TURN: Duration = Duration::from_millis(1);

/// How many methods a session remembers. Comparing their names costs much less than decoding a request.
const KNOWN: usize = 8;

type Closing = Pin<Box<dyn Future<Output = ()>>>;

pub(super) struct Session {
    /// The names in the last requests, and the methods that they mean. A shutdown waits until `server` is dropped, so
    /// these references to services go first.
    known: Vec<(Names, KnownMethod)>,
    server: Arc<ServerInner>,
    sender: Sender,
    frames: Frames,
    peer: Arc<Peer>,
    replies: Rc<Replies>,
    ticket: Ticket,
    dispatcher: Dispatcher,
    alarm: Alarm,
    arrivals: Arrivals,
    backpressure: Backpressure,
    /// `None` once the client is let in.
    gate: Option<Box<Gate>>,
    told: bool,
    /// The client has sent an invalid frame.
    is_broken: bool,
    closing: Option<Closing>,
    /// A call whose message another thread decompresses. The session reads no frames until that is done.
    parked: Option<Box<Parked>>,
    /// Waits until it is the turn of the next large message.
    rest: Option<Closing>,
    /// Bytes decompressed in this turn, counted before and after decompression.
    unpacked: usize,
}

/// The parts of a call's frame.
struct Arrived<'a> {
    head: &'a Bytes,
    message: Bytes,
    attachment: Attachment,
    at: Instant,
}

/// The same, while another thread decompresses the message.
struct Parked {
    head: Bytes,
    message: Unpacking,
    attachment: Attachment,
    at: Instant,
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
        replies: Replies::new(server.clone(), sender.clone(), is_native),
        peer,
        ticket,
        dispatcher: sender.dispatcher(),
        alarm: Alarm::default(),
        arrivals: Arrivals::default(),
        backpressure: Backpressure::default(),
        gate: server.authenticator.is_some().then(Box::default),
        told: false,
        closing: None,
        parked: None,
        rest: None,
        unpacked: 0,
        known: Vec::new(),
        server,
        sender,
        frames,
        is_broken: false,
    })
}

impl Drop for Session {
    fn drop(&mut self) {
        // Dropping a handler may need the runtime. For example, some pools return connections in a new task.
        let _runtime = self.server.handlers.enter();
        let status = self.sender.error().map_or(Code::ECLOSE.into(), Status::from);
        self.replies.drop_all(&status, false);
        self.replies.streams.end(&status);
    }
}

impl Protocol for Session {
    fn read(&mut self, cx: &mut Context<'_>) {
        let replies = self.replies.clone();
        let _runtime = replies.server.handlers.enter();
        // The session reads no requests while replies wait for room in the transport.
        if replies.has_backlog() || self.is_broken {
            return;
        }
        replies.collect();
        self.unpacked = 0;
        let (now, mut count) = (ucrpc_transport::turn_began(), 0);
        while self.read_one(now, cx) {
            count += 1;
            let is_long = busy_since(now).is_some_and(|busy| busy > LONG_TURN);
            if is_long {
                self.frames.read_soon();
            }
            if is_long || count == FRAMES_PER_TURN || self.unpacked >= unpack::AT_ONCE {
                self.arrivals.note(&self.frames, now);
                if is_long && self.gate.is_none() {
                    self.arrivals.read_ahead(&mut self.frames, &self.dispatcher, now);
                }
                self.frames.later();
                break;
            }
        }
        // If something still waits, this also makes sure that the session is woken when there is room.
        let _ = replies.poll_flush(cx);
        if self.is_broken || (count > 0 && (self.told || self.closing.is_some())) {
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
        let replies = self.replies.clone();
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
        self.poll_deadlines(cx);
        self.poll_end(cx)
    }
}

impl Session {
    /// Handles the next frame. Returns false if there is none, or it has to wait.
    #[inline(always)]
    fn read_one(&mut self, now: Instant, cx: &mut Context<'_>) -> bool {
        if self.parked.is_some() || self.gate.is_some() || self.arrivals.has_read_ahead() || self.backpressure.is_on() {
            return self.read_any(now, cx);
        }
        let Some(mut head) = self.frames.pop_head() else { return self.frames.left() > 0 && self.read_any(now, cx) };
        let at = self.arrivals.of_last(&self.frames, now);
        let Some((known, request)) = self.recognise(&head, 0) else { return self.on_frame(head.into(), at, cx) };
        head.advance(request.message_at);
        self.on_known(known, &request, head, at, cx);
        true
    }

    /// Does the same in the less usual cases.
    #[inline(never)]
    fn read_any(&mut self, now: Instant, cx: &mut Context<'_>) -> bool {
        if (self.parked.is_some() && !self.resume(cx)) || self.backpressure.poll(cx).is_pending() {
            return false;
        }
        let next = match &mut self.gate {
            None => self.arrivals.pop(&mut self.frames, now),
            Some(gate) => gate.next(&self.server, &mut self.frames, &mut self.peer, &self.dispatcher, cx),
        };
        next.is_some_and(|(frame, at)| self.on_frame(frame, at, cx))
    }

    /// Returns false if the frame is invalid, which closes the connection.
    #[inline(never)]
    fn on_frame(&mut self, Frame { head, body }: Frame, at: Instant, cx: &mut Context<'_>) -> bool {
        let handled = match (self.recognise(&head, body.len() as usize), body) {
            (_, Body::Pending(body)) => self.on_announced(&head, body, at, cx),
            (None, body) => self.on_other(&head, body.into_bytes().unwrap_or_default(), at, cx),
            (Some((known, request)), body) => {
                let message = rest_of(&head, body.into_bytes().unwrap_or_default(), request.message_at);
                self.on_known(known, &request, message, at, cx);
                Ok(())
            }
        };
        if let Err(status) = handled {
            log!(debug, peer = self.peer.remote(), %status, "a client sent an invalid frame, and is disconnected");
            count(&self.server.counters.bad_frames);
            self.sender.abort();
            self.is_broken = true;
        }
        !self.is_broken
    }

    /// Goes on with the call that was parked. False if it has to wait longer.
    #[inline(never)]
    fn resume(&mut self, cx: &mut Context<'_>) -> bool {
        while let Some(at) = unpack::next() {
            let dispatcher = &self.dispatcher;
            let rest = self.rest.get_or_insert_with(|| Box::pin(dispatcher.sleep_until(at)));
            if rest.as_mut().poll(cx).is_pending() {
                return false;
            }
            self.rest = None;
        }
        let Some(result) = self.parked.as_ref().and_then(|parked| parked.message.poll()) else { return false };
        let Some(Parked { head, attachment, at, .. }) = self.parked.take().map(|parked| *parked) else { return true };
        let mut meta = RpcMeta::default();
        // This cannot fail: the same head was parsed before.
        let _ = parse_here(&head, &self.server.limits, &mut meta);
        match (result, meta.request) {
            (Ok(unpacked), Some(request)) => {
                let arrived = Arrived { head: &head, message: unpacked.into_message(), attachment, at };
                (meta.compress_type, meta.checksum_type) = (CompressType::None.to_wire(), 0);
                unpack::serve(|| self.on_request(&meta, &request, arrived, cx));
            }
            (Err(status), _) => self.replies.refuse(reply_to(&meta), &status),
            (Ok(_), None) => {}
        }
        true
    }

    /// Finds the method of a request that has only a message, if the session remembers it and the server takes it.
    #[inline(always)]
    fn recognise(&self, head: &[u8], body: usize) -> Option<(&KnownMethod, PlainRequest)> {
        for (names, known) in &self.known {
            let Some(request) = plain_request(head, body, names, &self.server.limits) else { continue };
            let fits = head.len() + body - request.message_at <= self.server.max_message;
            return (fits && self.server.life.phase() == ServerPhase::Running).then_some((known, request));
        }
        None
    }

    #[inline(never)]
    fn on_other(&mut self, head: &Bytes, body: Bytes, received: Instant, cx: &mut Context<'_>) -> Result<(), Status> {
        let mut meta = RpcMeta::default();
        let incoming = take_apart(head, body, &self.server.limits, &mut meta);
        match incoming.map_err(|error| Status::new(Code::EREQUEST, error.to_string()))? {
            Incoming::Strm { meta, data } => {
                // A server makes no calls, so no stream brings it a response.
                if let Some(OpeningEnd::Dropped(..)) = self.replies.streams.on_frame(&self.sender, &meta, data) {
                    disown(&self.sender, &meta);
                }
                self.backpressure.check(&self.replies.streams, &self.dispatcher);
            }
            Incoming::Reject(error) => self.refuse(&meta, &Status::new(Code::EREQUEST, error.to_string())),
            Incoming::Refused(refused) => {
                let status = refused.to_status(Code::EREQUEST, "request", "server");
                match &refused.stream {
                    Some(stream) => drop(self.replies.streams.refuse(&self.sender, stream, status)),
                    None => self.refuse(&meta, &status),
                }
            }
            Incoming::Prpc { message, attachment } => match meta.request {
                Some(request) => {
                    let attachment = Attachment::Here(attachment);
                    let arrived = Arrived { head, message, attachment, at: received };
                    self.on_request(&meta, &request, arrived, cx);
                }
                None if meta.signal == Signal::Cancel => self.replies.cancel(meta.correlation_id),
                None if meta.response.is_none() && meta.signal == Signal::None => {
                    count(&self.server.counters.bad_frames);
                    self.replies.refuse(reply_to(&meta), &Status::new(Code::EREQUEST, "the frame has no request"));
                }
                None => count(&self.server.counters.bad_frames),
            },
        }
        Ok(())
    }

    /// Handles a request whose attachment is still at the client. [`OnDemand`](super::OnDemand) has looked at its head.
    #[inline(never)]
    fn on_announced(
        &mut self,
        head: &Bytes,
        body: PendingBody,
        at: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(), Status> {
        let mut meta = RpcMeta::default();
        let found = parse_here(head, &self.server.limits, &mut meta);
        let (Ok(Found::Prpc(layout)), Some(request)) = (found, meta.request) else {
            return Err(Status::new(Code::EREQUEST, "the application's planner left a body at the client"));
        };
        let message = head.slice(layout.message_at().min(head.len())..);
        let arrived = Arrived { head, message, attachment: Attachment::AtClient(body), at };
        self.on_request(&meta, &request, arrived, cx);
        Ok(())
    }

    /// Starts or refuses a call of a method that the session remembers.
    #[inline(never)]
    fn on_known(&self, known: &KnownMethod, request: &PlainRequest, message: Bytes, at: Instant, cx: &mut Context<'_>) {
        let (method, to) =
            (known.of(&self.server), || ReplyTo { correlation_id: request.correlation_id, stream: None });
        if let Err(status) = self.arrivals.in_time(&self.frames, method, at, request.timeout_ms) {
            return self.replies.refuse(to(), &status);
        }
        let call = match method.admit(message.len()) {
            Ok(call) => call,
            Err(status) => return self.replies.refuse(to(), &status),
        };
        let deadline = Deadline::from_wire(request.timeout_ms, at);
        let context = move || CallContext::plain(known.name(), deadline, self.peer.clone());
        if !call.is_direct() {
            return self.start(call, context(), message, at, to(), cx);
        }
        let mut ended = None;
        if let Some(call) = call.start_direct(&mut ended, (at, deadline), context, message, cx) {
            return self.replies.keep(call, to());
        }
        let more = self.frames.left() > 0;
        let is_sent =
            ended.as_mut().is_some_and(|result| self.replies.answer_small(request.correlation_id, result, more));
        match ended {
            Some(Ok(Reply { result: Ok(_message), context })) if is_sent => context.end(),
            ended => ended.into_iter().for_each(|result| self.replies.answer(to(), result, more)),
        }
    }

    /// Notes what the first requests say about the client. False if it is not let in.
    #[inline]
    fn greet(&mut self, meta: &RpcMeta<'_>) -> bool {
        if meta.signal == Signal::Hello && !self.replies.is_ucrpc.replace(true) {
            self.replies.hello_due.set(true);
        }
        self.gate.is_none() || self.let_in(meta)
    }

    /// Acts on the authenticator's verdict. False if it refuses the request.
    #[cold]
    fn let_in(&mut self, meta: &RpcMeta<'_>) -> bool {
        let Some(Err(status)) = self.gate.as_ref().map(|gate| gate.verdict()) else {
            self.gate = None;
            return true;
        };
        if status.code() == Code::ERPCAUTH || !self.replies.is_ucrpc.get() {
            self.close();
        } else if !std::mem::replace(&mut self.told, true) {
            // The client may be a good one. It closes the connection itself, so that each of its calls gets this answer.
            self.replies.push(Frame::from(encode_signal(Signal::GoAway, 0)));
        }
        self.replies.refuse(reply_to(meta), &status);
        self.replies.flush();
        false
    }

    /// Refuses a request that cannot be taken. Later ones need not repeat what this one says about the client.
    #[cold]
    fn refuse(&mut self, meta: &RpcMeta<'_>, status: &Status) {
        count(&self.server.counters.bad_frames);
        if meta.request.is_none() {
            // It does not say whom to answer.
            log!(debug, peer = self.peer.remote(), %status, "a client sent an invalid frame, which is skipped");
        } else if self.greet(meta) {
            self.replies.refuse(reply_to(meta), status);
        }
    }

    /// Starts a call, refuses it, or parks it until its message is decompressed.
    fn on_request(
        &mut self,
        meta: &RpcMeta<'_>,
        request: &RequestMeta<'_>,
        mut arrived: Arrived<'_>,
        cx: &mut Context<'_>,
    ) {
        let to = reply_to(meta);
        if !self.greet(meta) {
            return;
        }
        // The other handle of the server is atomic, and this is the way of every call.
        let replies = self.replies.clone();
        let method = replies.server.resolve(request.service_name, request.method_name);
        let in_time = |method| self.arrivals.in_time(&self.frames, method, arrived.at, request.timeout_ms);
        let method = match method.and_then(|method| in_time(method).map(|()| method)) {
            Ok(method) => method,
            Err(status) => return self.replies.refuse(to, &status),
        };
        match self.unpack(meta, &mut arrived, cx) {
            Ok(true) => {}
            Ok(false) => return,
            Err(status) => return self.replies.refuse(to, &status),
        }
        let Arrived { message, attachment, at, .. } = arrived;
        if attachment.len() == 0 {
            self.remember(request, method);
        }
        let admitted = match method.admit(message.len() + attachment.len()) {
            Ok(admitted) => admitted,
            Err(status) => return self.replies.refuse(to, &status),
        };
        let name = method.name(request.service_name, request.method_name);
        let attachment = if method.is_on_demand() { attachment.on_demand() } else { attachment };
        let mut context = CallContext::arrived(name, meta, request, attachment, at);
        context.set_peer(self.peer.clone());
        if let Some(offered) = &to.stream {
            context.set_stream_host(StreamHost {
                streams: self.replies.streams.clone(),
                sender: self.sender.clone(),
                streaming: self.server.streaming,
                offered: offered.clone(),
                correlation_id: to.correlation_id,
                signal: if self.replies.is_ucrpc.get() { Signal::Hello } else { Signal::None },
                accepted: Vec::new(),
            });
        }
        self.start(admitted, context, message, at, to, cx);
    }

    /// Remembers a method, in place of the oldest one.
    fn remember(&mut self, request: &RequestMeta<'_>, method: Method<'_>) {
        if self.known.iter().any(|(names, _)| names.are(request.service_name, request.method_name)) {
            return;
        }
        let Some(known) = method.to_known() else { return };
        let mut names = if self.known.len() == KNOWN { self.known.remove(0).0 } else { Names::default() };
        names.set(request.service_name, request.method_name);
        self.known.reserve_exact(1);
        self.known.push((names, known));
    }

    /// Runs a call's handler until it ends or has to wait.
    #[inline(never)]
    fn start(
        &self,
        call: Admitted<'_>,
        context: CallContext,
        message: Bytes,
        at: Instant,
        to: ReplyTo,
        cx: &mut Context<'_>,
    ) {
        match call.start(context, message, Some(at), None, cx) {
            Started::Running(call) => self.replies.keep(call, to),
            Started::Ended(result) => self.replies.answer(to, result, self.frames.left() > 0),
        }
    }

    /// Verifies and decompresses a call's message. False if this takes long, and the call was parked.
    #[inline]
    fn unpack(&mut self, meta: &RpcMeta<'_>, call: &mut Arrived<'_>, cx: &Context<'_>) -> Result<bool, Status> {
        let max = self.server.max_message;
        let how = check_request(meta, &call.message, call.attachment.arrived())?;
        let message = std::mem::take(&mut call.message);
        if how == CompressType::None {
            call.message = how.decompress(message, max).map_err(|error| bad_request(&error))?;
            return Ok(true);
        }
        self.unpacked += message.len();
        let Some(result) = unpack::at_once(how, &message, max) else {
            let message = Unpacking::start(&self.server, how, message, cx.waker());
            let attachment = std::mem::replace(&mut call.attachment, Attachment::Here(Bytes::new()));
            self.parked = Some(Box::new(Parked { head: call.head.clone(), message, attachment, at: call.at }));
            return Ok(false);
        };
        call.message = result.map_err(|error| bad_request(&error))?;
        self.unpacked += call.message.len();
        Ok(true)
    }

    fn poll_deadlines(&mut self, cx: &mut Context<'_>) {
        if self.alarm.poll(&self.dispatcher, self.replies.armed(), cx).is_ready() {
            self.replies.expire(Instant::now());
            // The next turn handles further deadlines, or sets the alarm.
            cx.waker().wake_by_ref();
        }
    }

    /// Ends the connection when the server stops.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let phase = self.server.life.phase();
        let is_ucrpc = self.replies.is_ucrpc.get();
        if phase >= ServerPhase::Draining && !std::mem::replace(&mut self.told, true) && is_ucrpc {
            self.replies.push(Frame::from(encode_signal(Signal::GoAway, 0)));
        }
        if phase == ServerPhase::Stopped {
            let status = Status::new(Code::ELOGOFF, "the server stopped before the call ended");
            self.replies.drop_all(&status.after_handler(true), true);
        }
        // A client that understands signals closes the connection itself after its last response. This way it loses no
        // calls.
        let done = phase == ServerPhase::Stopped || (phase == ServerPhase::Draining && !is_ucrpc && self.is_idle());
        if done && (!self.replies.has_backlog() || self.poll_patience(cx).is_ready()) {
            self.close();
        }
        match &mut self.closing {
            Some(closing) => closing.as_mut().poll(cx),
            None => Poll::Pending,
        }
    }

    /// Ready if the client has stopped reading its responses. It must not keep the server from stopping.
    fn poll_patience(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.alarm.poll(&self.dispatcher, Some(self.replies.unread().patient_until()), cx)
    }

    fn holds_a_request(&self) -> bool {
        let is_at_gate = self.gate.as_ref().is_some_and(|gate| gate.holds_a_request());
        self.parked.is_some() || is_at_gate || self.arrivals.has_read_ahead()
    }

    fn is_idle(&self) -> bool {
        self.replies.is_idle() && !self.holds_a_request()
    }

    fn close(&mut self) {
        let sender = self.sender.clone();
        self.closing.get_or_insert_with(|| Box::pin(async move { drop(sender.close().await) }));
    }
}

fn reply_to(meta: &RpcMeta<'_>) -> ReplyTo {
    let offered = |id| Arc::new(Offered { client: id, opened: OnceLock::new() });
    let stream = meta.stream_settings.as_ref().map(|settings| offered(settings.stream_id));
    ReplyTo { correlation_id: meta.correlation_id, stream }
}
