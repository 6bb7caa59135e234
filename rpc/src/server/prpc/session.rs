//! A connection of a server. Its session reads requests and starts handlers, on whichever thread runs the dispatcher's loop.

use std::mem;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use ucrpc_transport::__private::{allow_rest, dismiss, end_rest};
use ucrpc_transport::lock::{Mutex, MutexGuard};
use ucrpc_transport::{Body, Connection, Frame, Frames, Portable, Sender};

use super::arrivals::Arrivals;
use super::methods::{Found, MethodCache};
use super::one_at_a_time::OneAtATime;
use super::replies::{Replies, ReplyTo};
use super::tasks::CallTasks;
use crate::alarm::Alarm;
use crate::call::shutdown::{ServerPhase, Ticket};
use crate::call::{Attachment, CallContext, Deadline, Identity, Peer, bad_request, check_request, encode_signal};
use crate::codec::CompressType;
use crate::server::dispatch::Method;
use crate::server::ending::shut_down;
use crate::server::overload::busy_since;
use crate::server::queued::QueueFull;
use crate::server::shared::ServerInner;
use crate::server::stats::count;
use crate::server::unpack;
use crate::shard::LocalArc;
use crate::side::{LARGE, LARGE_IN_STREAM, Sides, is_control};
use crate::streams::{Backpressure, Offered, OpeningEnd, StreamHost, decode_head, split_payload};
use crate::wire::{Incoming, Layout, Meta, Signal};
use crate::{Code, Status};

/// Frames read in one turn. Then other tasks of the dispatcher get their turn, and the responses so far go out, so that
/// the client can work on them while this side reads on.
const FRAMES_PER_TURN: usize = 32;

/// When handlers have taken this long in one turn, the dispatcher reads its sockets before it goes on. Nobody could tell how
/// long a request has waited there.
const LONG_TURN: Duration = Duration::from_millis(1);

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A session, and the calls that it shares with the tasks of its handlers.
struct Served {
    session: Session,
    tasks: SharedTasks,
    server: Arc<ServerInner>,
}

struct SharedTasks {
    tasks: Arc<Mutex<CallTasks>>,
    hosted: Option<Arc<OneAtATime>>,
}

impl SharedTasks {
    #[inline]
    fn lock(&self) -> MutexGuard<'_, CallTasks> {
        self.hosted.as_ref().map_or_else(|| self.tasks.lock(), |hosted| hosted.lock_first(&self.tasks))
    }
}

struct Session {
    /// A shutdown waits until `server` is dropped, so these references to services go first.
    methods: MethodCache,
    /// A request that waits for the authenticator, for another thread to decompress it, or at the end of a full queue. The session
    /// reads no frames meanwhile.
    parked: Option<Boxed<Resumed>>,
    server: LocalArc<ServerInner>,
    sender: Sender,
    peer: Arc<Peer>,
    ticket: Ticket,
    alarm: Alarm,
    arrivals: Arrivals,
    backpressure: Backpressure,
    gate: Gate,
    side_turn: SideTurn,
    /// No frame has arrived completely, so the client may still turn out to be ucrpc.
    is_new: bool,
    told: bool,
    /// The client has sent an invalid frame.
    is_broken: bool,
    closing: Option<Boxed<()>>,
    /// Bytes decompressed in this turn, counted before and after decompression.
    unpacked: usize,
}

/// What the authenticator has said. A connection has one attempt, so that a client cannot try many credentials on it.
enum Gate {
    NotAsked,
    Open,
    Refused(Box<Status>),
}

/// Whether the next frame comes from a side connection. They take turns with the main one, so that neither starves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SideTurn {
    /// They have no frame, and will wake the task.
    Idle,
    Next,
    AfterMain,
}

/// A request that was parked, what it has waited for, and when it was read.
enum Resumed {
    Identified(Frame, Result<Identity, Status>, Instant),
    Unpacked(Method, CallContext, ReplyTo, Result<Bytes, Status>, Instant),
    Dequeued,
}

/// What a session works with while it reads.
struct Turn<'a> {
    frames: &'a mut Frames,
    tasks: &'a mut CallTasks,
    cx: Context<'a>,
}

/// Serves a connection until it ends. Runs on the connection's dispatcher.
///
/// This is not an `async fn`, because its future would keep room for the arguments for as long as the connection lives.
pub(crate) fn serve(server: Arc<ServerInner>, ticket: Ticket, connection: Connection) -> impl Future<Output = ()> {
    count(&server.counters.connections);
    let is_native = connection.info().is_some_and(|info| info.framing.is_none());
    let (sender, receiver) = connection.split();
    ticket.observe(&sender);
    let hosted = server.handlers.host().map(|_| Arc::default());
    let tasks = CallTasks::new(Replies::new(server.clone(), sender.clone(), is_native), hosted.clone());
    let session = Session {
        peer: Arc::new(Peer::new(&server.life, &sender)),
        ticket,
        alarm: Alarm::default(),
        arrivals: Arrivals::default(),
        backpressure: Backpressure::default(),
        gate: if server.authenticator.is_some() { Gate::NotAsked } else { Gate::Open },
        side_turn: SideTurn::Idle,
        is_new: !is_native,
        told: false,
        closing: None,
        parked: None,
        unpacked: 0,
        methods: MethodCache::default(),
        server: LocalArc::new(server.clone()),
        sender,
        is_broken: false,
    };
    receiver.serve_portable(Served { session, tasks: SharedTasks { tasks, hosted }, server })
}

impl Drop for Served {
    fn drop(&mut self) {
        // Dropping what the application has left in a call may need the runtime.
        let (_runtime, mut tasks) = (self.server.handlers.enter(), self.tasks.lock());
        let status = self.session.sender.error().map_or(Code::ECLOSE.into(), Status::from);
        tasks.cancel_all(&status, false);
        tasks.replies.streams.end(&status);
    }
}

impl Portable for Served {
    fn read(&mut self, frames: &mut Frames, cx: &mut Context<'_>) {
        let _runtime = self.server.handlers.enter();
        self.session.read(frames, &mut self.tasks.lock(), cx);
    }

    fn postponed(&mut self, frames: &Frames) {
        self.session.arrivals.note(frames, ucrpc_transport::turn_began());
    }

    fn poll(&mut self, frames: &mut Frames, cx: &mut Context<'_>) -> Poll<()> {
        let _runtime = self.server.handlers.enter();
        let (session, tasks) = (&mut self.session, &mut *self.tasks.lock());
        session.ticket.note(cx);
        tasks.replies.streams.set_task(cx.waker());
        let has_sides = session.sides(&tasks.replies).is_some_and(|sides| sides.is_used());
        if has_sides && session.side_turn == SideTurn::Idle {
            session.side_turn = SideTurn::Next;
        }
        if tasks.replies.poll_flush(cx).is_ready() && (frames.left() > 0 || session.holds_a_request() || has_sides) {
            session.read(frames, tasks, cx);
        }
        session.sides(&tasks.replies).and_then(|sides| sides.poll(cx));
        if session.is_broken || (frames.end().is_some() && !session.holds_a_request()) {
            return Poll::Ready(());
        }
        session.poll_end(tasks, cx)
    }

    fn is_quiet(&self) -> bool {
        false
    }
}

impl Session {
    fn read(&mut self, frames: &mut Frames, tasks: &mut CallTasks, cx: &mut Context<'_>) {
        // The session reads no requests while replies wait for room in the transport.
        if tasks.replies.has_backlog() || self.is_broken {
            return;
        }
        let (now, mut count) = (ucrpc_transport::turn_began(), 0);
        (tasks.now, tasks.replies.collecting, self.unpacked) = (now, true, 0);
        let turn = &mut Turn { frames, tasks, cx: Context::from_waker(cx.waker()) };
        while !turn.tasks.replies.has_too_many_large() && self.read_one(turn) && !self.is_broken {
            count += 1;
            let is_long = busy_since(now).is_some_and(|busy| busy > LONG_TURN);
            if is_long {
                turn.frames.read_soon();
            }
            if is_long || count == FRAMES_PER_TURN || self.unpacked >= unpack::AT_ONCE {
                self.arrivals.note(turn.frames, now);
                if is_long && matches!(self.gate, Gate::Open) {
                    self.arrivals.read_ahead(turn.frames, &turn.tasks.replies.streams.dispatcher, now);
                }
                turn.frames.later();
                break;
            }
        }
        let was_held_up = turn.tasks.replies.has_too_many_large();
        // If something still waits, this also makes sure that the session is woken when there is room.
        let _ = turn.tasks.replies.poll_flush(cx);
        if was_held_up && !turn.tasks.replies.has_too_many_large() {
            cx.waker().wake_by_ref();
        }
        if self.is_broken || (count > 0 && (mem::take(&mut self.is_new) || self.told || self.closing.is_some())) {
            cx.waker().wake_by_ref();
        }
    }

    /// Handles the next frame. Returns false if there is none, or it has to wait.
    #[inline]
    fn read_one(&mut self, turn: &mut Turn<'_>) -> bool {
        if self.holds_a_request() || self.backpressure.is_on() || self.side_turn != SideTurn::Idle {
            return self.read_any(turn);
        }
        let Some(head) = turn.frames.pop_head() else { return turn.frames.left() > 0 && self.read_any(turn) };
        let at = self.arrivals.of_last(turn.frames, turn.tasks.now);
        self.on_frame(head, None, at, turn);
        true
    }

    /// Does the same in the less usual cases.
    #[inline(never)]
    fn read_any(&mut self, turn: &mut Turn<'_>) -> bool {
        if let Some(parked) = &mut self.parked {
            if self.server.handlers.is_concurrent() {
                // The timeouts of the requests behind it are running.
                self.arrivals.note(turn.frames, turn.tasks.now);
            }
            return parked.as_mut().poll(&mut turn.cx).map(|resumed| self.resume(resumed, turn)).is_ready();
        }
        if self.backpressure.poll(&turn.tasks.replies.streams, &mut turn.cx).is_pending() {
            return false;
        }
        let Some((Frame { head, mut body }, at)) = self.next_frame(turn) else { return false };
        self.on_frame(head, (!matches!(body, Body::Empty)).then_some(&mut body), at, turn);
        true
    }

    /// Takes the next frame of the main connection or of a side connection, and says when it was read.
    fn next_frame(&mut self, turn: &mut Turn<'_>) -> Option<(Frame, Instant)> {
        let main_has_more = turn.frames.left() > 0 || self.arrivals.has_read_ahead();
        if self.side_turn == SideTurn::AfterMain && main_has_more {
            self.side_turn = SideTurn::Next;
        } else if self.side_turn != SideTurn::Idle {
            let polled = self.sides(&turn.tasks.replies).map(|sides| sides.poll_frame(None, &mut turn.cx));
            if let Some(Poll::Ready(Some(frame))) = polled {
                self.side_turn = SideTurn::AfterMain;
                return Some((frame, turn.tasks.now));
            }
            self.side_turn = SideTurn::Idle;
        }
        self.arrivals.pop(turn.frames, turn.tasks.now)
    }

    /// The side connections, if the client understands them and has been let in.
    fn sides<'a>(&self, replies: &'a Replies) -> Option<&'a Arc<Sides>> {
        replies.streams.sides.as_ref().filter(|_| replies.is_ucrpc && matches!(self.gate, Gate::Open))
    }

    /// Handles a frame. A request is refused, started, or parked.
    #[inline(never)]
    fn on_frame(&mut self, mut head: Bytes, body: Option<&mut Body>, at: Instant, turn: &mut Turn<'_>) {
        let (mut meta, len) = (Meta::default(), head.len() + body.as_ref().map_or(0, |body| body.len() as usize));
        let Some(layout) =
            Layout::decode(&head, len, &self.server.limits, &mut meta).filter(|_| meta.request.is_some())
        else {
            return self.on_other(&head, take(body), at, turn.tasks);
        };
        let replies = &mut turn.tasks.replies;
        if !self.lets_in(&meta, replies) {
            return self.stop_at_gate(&meta, Frame::new(head.clone(), take(body)), at, replies);
        }
        if layout.frame_len() >= LARGE {
            self.sides(replies).inspect(|sides| sides.note_large(layout.frame_len()));
        }
        let (server, to) = (&self.server, reply_to(&meta, replies));
        let Found { method, binding } = match self.methods.find(server, &self.peer, &meta) {
            Ok(found) => found,
            Err(status) => return replies.refuse(to, &status),
        };
        let deadline = Deadline::from_wire(meta.request.as_ref().and_then(|request| request.timeout_ms), at);
        let mut context = CallContext::received(binding.clone(), &meta, deadline);
        if let Some(offered) = to.stream.clone() {
            let (streams, streaming) = (replies.streams.clone(), server.streaming);
            context.set_carrier(StreamHost { streams, streaming, offered, accepted: Vec::new() });
        }
        let needs_check = meta.compress_type | meta.checksum_type | meta.content_type != 0
            || layout.message_len as usize > server.max_message;
        let mut compression = CompressType::None;
        if body.is_none() && layout.body_len == 0 && !needs_check {
            drop(meta);
            head.advance(layout.message_at());
        } else {
            let (mut message, attachment) = split(&head, take(body), layout);
            if needs_check {
                // This can cost much, so ask first whether the server takes calls at all.
                let admitted = self.arrivals.admit(turn.frames, (server, method), (at, deadline), 0).map(drop);
                let how = admitted.and_then(|()| check_request(&meta, &message, attachment.arrived()));
                match how.and_then(|how| decompress(how, &mut message, server.max_message, &mut self.unpacked)) {
                    Ok(None) => {}
                    Ok(Some(how)) if server.handlers.workers().is_some() => compression = how,
                    Ok(Some(how)) => {
                        let (server, method, on) = (server.clone(), method.clone(), self.sender.dispatcher());
                        attach(&mut context, attachment, &server, &method);
                        self.parked = Some(Box::pin(async move {
                            let message =
                                unpack::elsewhere(server.shared(), &on, how, message, |error| bad_request(error)).await;
                            Resumed::Unpacked(method, context, to, message, at)
                        }));
                        return;
                    }
                    Err(status) => return replies.refuse(to, &status),
                }
            }
            attach(&mut context, attachment, server, method);
            drop(meta);
            head = message;
        }
        if let Some(full) = turn.start(&mut self.arrivals, (server, method), context, (head, compression), to, at) {
            self.parked = Some(until_dequeued(full));
        }
    }

    /// Notes what a request says about its client. Returns false if it has to [stop at the gate](Self::stop_at_gate).
    #[inline]
    fn lets_in(&self, meta: &Meta<'_>, replies: &mut Replies) -> bool {
        if meta.signal == Signal::Hello && !replies.is_ucrpc {
            (replies.is_ucrpc, replies.hello_due) = (true, true);
        }
        matches!(self.gate, Gate::Open)
    }

    /// Handles a frame that is no valid request.
    #[inline(never)]
    fn on_other(&mut self, head: &Bytes, body: Body, at: Instant, tasks: &mut CallTasks) {
        let meta = &mut Meta::default();
        let incoming = decode_head(head, body.len() as usize, &self.server.limits, meta);
        // Even a request that is refused says who the client is, because later ones need not repeat it.
        if meta.request.is_some() && !self.lets_in(meta, &mut tasks.replies) {
            return self.stop_at_gate(meta, Frame::new(head.clone(), body), at, &mut tasks.replies);
        }
        let (streams, sides) = (&tasks.replies.streams, self.sides(&tasks.replies));
        let status = match incoming {
            _ if matches!(body, Body::Pending(_)) => {
                return self.disconnect(&"the application's planner left a body at the client");
            }
            Err(error) => return self.disconnect(&error),
            Ok(Incoming::Stream(stream)) => {
                let (_, data) = split_payload(head.clone(), body.into_bytes().unwrap_or_default(), stream.layout);
                sides
                    .filter(|_| data.len() as u64 >= LARGE_IN_STREAM)
                    .inspect(|sides| sides.note_large(data.len() as u64));
                // A server makes no calls, so no stream brings it a response.
                if let Some(OpeningEnd::Dropped(..)) = streams.on_frame(&stream.meta, data) {
                    streams.disown(&stream.meta);
                }
                return self.backpressure.check(streams);
            }
            Ok(Incoming::Refused(refused)) => {
                let status = refused.to_status(Code::EREQUEST, "request", "server", &streams.dispatcher);
                if let Some(stream) = &refused.stream {
                    return drop(streams.refuse(stream, status));
                }
                if meta.request.is_none() {
                    // It does not say whom to answer.
                    log!(debug, peer = self.peer.remote(), %status, "a client sent an invalid frame, which is skipped");
                }
                meta.request.map(|_| status)
            }
            Ok(Incoming::Call(_)) if meta.signal == Signal::Cancel => return tasks.cancel(meta.correlation_id),
            Ok(Incoming::Call(layout)) if sides.is_some() && is_control(meta) => {
                let (message, _) = split_payload(head.clone(), body.into_bytes().unwrap_or_default(), layout);
                return sides.into_iter().for_each(|sides| sides.on_control(message.clone()));
            }
            Ok(Incoming::Call(_)) if meta.response.is_some() || meta.signal != Signal::None => None,
            Ok(Incoming::Call(_)) => Some(Status::new(Code::EREQUEST, "the frame has no request")),
        };
        count(&self.server.counters.bad_frames);
        if let Some(status) = status {
            tasks.replies.refuse(reply_to(meta, &tasks.replies), &status);
        }
    }

    #[cold]
    fn disconnect(&mut self, error: &dyn std::fmt::Display) {
        log!(debug, peer = self.peer.remote(), %error, "a client sent an invalid frame, and is disconnected");
        count(&self.server.counters.bad_frames);
        self.sender.abort();
        self.is_broken = true;
    }

    /// Parks the first request until the authenticator has answered, and refuses those of a client that is not let in.
    #[cold]
    fn stop_at_gate(&mut self, meta: &Meta<'_>, frame: Frame, at: Instant, replies: &mut Replies) {
        let Gate::Refused(status) = &self.gate else {
            let (server, peer, on) = (self.server.clone(), self.peer.clone(), self.sender.dispatcher());
            // A copy, because an identity that keeps them must not keep the buffer of the request.
            let credentials = Bytes::copy_from_slice(meta.authentication_data.unwrap_or_default());
            let asking = async move { Resumed::Identified(frame, server.identify(credentials, &peer, &on).await, at) };
            return self.parked = Some(Box::pin(asking));
        };
        let closes = status.code() == Code::ERPCAUTH || !replies.is_ucrpc;
        if !closes && !mem::replace(&mut self.told, true) {
            // The client may be a good one. It closes the connection itself, so that each of its calls gets this answer.
            replies.push(encode_signal(Signal::GoAway, 0));
        }
        replies.refuse(reply_to(meta, replies), status);
        replies.flush(false);
        if closes {
            self.close();
        }
    }

    /// Goes on with the request that was parked.
    fn resume(&mut self, resumed: Resumed, turn: &mut Turn<'_>) {
        self.parked = None;
        match resumed {
            Resumed::Dequeued => {}
            Resumed::Identified(Frame { head, mut body }, verdict, at) => {
                let verdict = verdict.map(|identity| Arc::make_mut(&mut self.peer).set_identity(identity));
                self.gate = verdict.map_or_else(|status| Gate::Refused(Box::new(status)), |()| Gate::Open);
                self.on_frame(head, Some(&mut body), at, turn);
            }
            Resumed::Unpacked(method, context, to, message, at) => {
                match message.and_then(|it| self.server.check_running().map(|()| it)) {
                    Ok(message) => unpack::serve(|| {
                        let message = (message, CompressType::None);
                        let full = turn.start(&mut self.arrivals, (&self.server, &method), context, message, to, at);
                        self.parked = full.map(until_dequeued);
                    }),
                    Err(status) => turn.tasks.replies.refuse(to, &status),
                }
            }
        }
    }

    /// Ends the connection when the server stops.
    fn poll_end(&mut self, tasks: &mut CallTasks, cx: &mut Context<'_>) -> Poll<()> {
        let (phase, is_ucrpc) = (self.server.life.phase(), tasks.replies.is_ucrpc);
        if self.is_new && phase == ServerPhase::Draining && self.closing.is_none() {
            // The connection has opened with the first bytes of a request, which must get its answer.
            return Poll::Pending;
        }
        if phase >= ServerPhase::Draining && !mem::replace(&mut self.told, true) && is_ucrpc {
            tasks.replies.push(encode_signal(Signal::GoAway, 0));
        }
        if phase == ServerPhase::Stopped {
            tasks.cancel_all(&shut_down(), true);
        }
        let (is_idle, replies) = (tasks.is_empty() && !self.holds_a_request(), &mut tasks.replies);
        let is_idle = is_idle && replies.is_flushed() && replies.streams.len() == 0;
        self.report_idleness(is_idle, phase, replies, cx);
        // A client that understands signals closes the connection itself after its last response, unless it is stopped. This
        // way it loses no calls.
        if phase == ServerPhase::Stopped || (phase == ServerPhase::Draining && !is_ucrpc && is_idle) {
            // A client that has stopped reading its responses must not keep the server from stopping.
            let until = (!replies.is_flushed()).then(|| replies.unread().patient_until());
            let is_over = until.is_none() || self.alarm.poll(&replies.streams.dispatcher, until, cx).is_ready();
            if is_over && (self.sides(replies).is_none() || replies.streams.poll_sides_closed(cx).is_ready()) {
                self.close();
            }
        }
        self.closing.as_mut().map_or(Poll::Pending, |closing| closing.as_mut().poll(cx))
    }

    /// Lets an idle connection rest, and keeps its client from delaying a shutdown if that is stopped.
    fn report_idleness(&self, is_idle: bool, phase: ServerPhase, replies: &Replies, cx: &mut Context<'_>) {
        if is_idle && phase == ServerPhase::Running {
            return allow_rest(&self.sender);
        }
        end_rest(&self.sender);
        if !is_idle || phase == ServerPhase::Running {
            return;
        }
        // Responses may wait on a side connection, so those get their time to linger.
        let has_sides = self.sides(replies).is_some_and(|sides| !sides.is_empty());
        if !has_sides || (self.sender.is_peer_paused() && replies.streams.poll_sides_closed(cx).is_ready()) {
            dismiss(&self.sender);
        }
    }

    #[inline]
    fn holds_a_request(&self) -> bool {
        self.parked.is_some() || self.arrivals.has_read_ahead()
    }

    fn close(&mut self) {
        let sender = self.sender.clone();
        self.closing.get_or_insert_with(|| Box::pin(async move { drop(sender.close().await) }));
    }
}

impl Turn<'_> {
    /// Runs a call's handler until it ends or has to wait, if the server admits the call.
    #[inline]
    fn start(
        &mut self,
        arrivals: &mut Arrivals,
        method: (&LocalArc<ServerInner>, &Method),
        context: CallContext,
        (message, compression): (Bytes, CompressType),
        to: ReplyTo,
        at: Instant,
    ) -> Option<QueueFull> {
        match arrivals.admit(self.frames, method, (at, context.deadline()), message.len() + context.attachment_len()) {
            Ok(call) if call.has_place() && compression == CompressType::None => {
                self.tasks.start(call, context, message, to, self.frames.left() > 0, self.cx.waker());
            }
            Ok(call) => return self.tasks.queue(call, context, message, compression, to),
            Err(status) => self.tasks.replies.refuse(to, &status),
        }
        None
    }
}

/// Applies backpressure until the call that has found the queue full has left it.
#[cold]
fn until_dequeued(full: QueueFull) -> Boxed<Resumed> {
    Box::pin(async move {
        _ = full.over.await;
        Resumed::Dequeued
    })
}

/// The message and the attachment of a request.
fn split(head: &Bytes, body: Body, layout: Layout) -> (Bytes, Attachment) {
    match body {
        // `OnDemand` has looked at the head, and left the attachment at the client.
        Body::Pending(body) => (head.slice(layout.message_at().min(head.len())..), Attachment::AtClient(body)),
        body => {
            let (message, attachment) = split_payload(head.clone(), body.into_bytes().unwrap_or_default(), layout);
            (message, Attachment::Here(attachment))
        }
    }
}

fn attach(context: &mut CallContext, attachment: Attachment, server: &ServerInner, method: &Method) {
    context.set_request_attachment(if server.is_on_demand(method.called) {
        attachment.on_demand()
    } else {
        attachment
    });
}

/// Decompresses a message in place, and adds the bytes to `work`. Returns how it is still compressed if that would take long.
#[inline(never)]
fn decompress(
    how: CompressType,
    message: &mut Bytes,
    max: usize,
    work: &mut usize,
) -> Result<Option<CompressType>, Status> {
    if how == CompressType::None {
        return how.decompress(message.clone(), max).map(|_| None).map_err(|error| bad_request(&error));
    }
    *work += message.len();
    let Some(result) = unpack::at_once(how, message, max) else { return Ok(Some(how)) };
    *message = result.map_err(|error| bad_request(&error))?;
    *work += message.len();
    Ok(None)
}

fn take(body: Option<&mut Body>) -> Body {
    body.map_or(Body::Empty, |body| mem::replace(body, Body::Empty))
}

#[inline]
fn reply_to(meta: &Meta<'_>, replies: &Replies) -> ReplyTo {
    let (correlation_id, signal) = (meta.correlation_id, if replies.is_ucrpc { Signal::Hello } else { Signal::None });
    let offered = |client| Arc::new(Offered { client, correlation_id, signal, opened: OnceLock::new() });
    ReplyTo { correlation_id, stream: meta.stream_settings.as_ref().map(|settings| offered(settings.stream_id)) }
}
