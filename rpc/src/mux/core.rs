//! A stream, and the streams of a connection.
//!
//! Every frame of a stream leaves through its [`Outbox`], which keeps them in order on whichever connection they travel. The last one
//! tells the peer of the end, and may still be under way when the stream has left the table. So frames for an ended stream get no
//! answer, which could overtake it. Only a stream that has never sent a frame is [reset from outside](Streams::reset_for).

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use ucrpc_transport::{__private::Mutex, Dispatcher, Sender};

use super::abandoned::Abandoned;
use super::credit::{account::Credit, link::Link};
use super::outbox::Outbox;
use super::reading::Reading;
use super::received::{AtLimit, Budget};
use super::state::{Delivery, SendState, StreamEnd, StreamState};
use crate::call::encode_error;
use crate::file::Client;
use crate::side::{Path, Sides};
use crate::tunnel::config::TunnelConfig;
use crate::wire::control::{CONNECTION, Control};
use crate::wire::pack::{MAX_PACK, PACK};
use crate::wire::stream::{ATTACHMENT, Stream, StreamConfig, StreamEvent, WINDOW};
use crate::wire::{EncodeError, GRANT, Limits, Segments, Signal, StreamFrameKind, StreamFrameMeta, StreamSettings};
use crate::{Code, Status};

/// With this many streams on a connection, other threads leave writing to the dispatcher's next turn. With fewer, writing
/// immediately is quicker.
const DEFER_FROM: usize = 5;

/// What a frame says about the call that opens a stream.
pub(crate) enum OpeningEnd {
    /// The whole `PRPC` frame of its response.
    Response(Arc<StreamCore>, Bytes),
    /// The response of the call with this id cannot be taken.
    Failed(i64, Status),
    /// The stream with this id was dropped before it knew whom to tell, or never existed. The peer needs this reset.
    Dropped(i64, StreamFrameMeta),
}

/// A stream.
pub(crate) struct StreamCore {
    state: Mutex<StreamState>,
    pub(crate) table: Arc<Streams>,
    pub(crate) id: i64,
    /// On the client: the id of the call that opens the stream.
    pub(crate) call: i64,
    pub(super) forwarding: OnceLock<Forwarding>,
}

/// Where a relay writes the messages of a stream: see [`super::forwarding`].
pub(super) struct Forwarding {
    pub(super) target: Weak<StreamCore>,
    pub(super) is_timed: bool,
}

/// Breaks a stream when its last owner is dropped, unless it has ended. So the peer does not mistake the messages so far
/// for all of them.
pub(crate) struct Owner(pub(crate) Arc<StreamCore>);

debug!(Owner, |this| id: this.0.id);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.reset();
    }
}

impl StreamCore {
    pub(crate) fn lock(&self) -> MutexGuard<'_, StreamState> {
        self.state.lock()
    }

    /// Lets later calls pass this side's messages, so that those may take flows even if the server is ordered. That suits a typed
    /// stream, whose `send` returns before the transport has the message, and so has never kept that order.
    pub(crate) fn allow_passing(&self) {
        self.lock().outbox.allow_passing();
    }

    /// The stream has timed out, perhaps on a side connection that has stalled.
    pub(crate) fn suspect_sides(&self) {
        let has_sent = !self.lock().outbox.takes_main();
        self.table.sides.iter().for_each(|sides| sides.on_timeout(has_sent));
    }

    /// The settings for the peer.
    pub(crate) fn settings(&self) -> StreamSettings {
        self.lock().wire.settings(true)
    }

    /// On the client: the response has arrived. Without settings the server did not accept the stream.
    pub(crate) fn connect(&self, settings: Option<&StreamSettings>) {
        let Some(settings) = settings else {
            return self.fail(Status::new(Code::ECLOSE, "the server did not accept the stream"));
        };
        if settings.kind.is_some() {
            self.table.start_credit().concede();
        }
        let mut state = self.lock();
        state.wire.connect(settings);
        state.wire.omit_source();
        state.on_response();
        wake(state);
    }

    /// On the server: the response has been sent. If the stream was closed meanwhile, the peer is told now.
    pub(crate) fn open_gate(self: &Arc<Self>) {
        let mut state = self.lock();
        state.on_response();
        self.grant(&mut state);
        self.flush_or_drain(&mut state);
        wake(state);
    }

    pub(crate) fn is_gated(&self) -> bool {
        self.lock().is_gated()
    }

    /// The reason why the stream has ended, if it has.
    pub(crate) fn ended(&self) -> Option<Status> {
        self.lock().ended()
    }

    /// Ends the stream without telling the peer.
    pub(crate) fn fail(&self, status: Status) {
        let mut state = self.lock();
        state.wire.close();
        state.outbox.clear();
        self.end(state, StreamEnd::Broken(status));
    }

    /// Closes the stream in both directions, and tells the peer.
    pub(crate) fn close(self: &Arc<Self>) {
        let mut state = self.lock();
        let farewell = state.wire.close();
        self.finish(state, farewell, StreamEnd::Closed);
    }

    /// Breaks the stream, and tells the peer.
    pub(crate) fn reset(self: &Arc<Self>) {
        let mut state = self.lock();
        if state.end.is_some() {
            return;
        }
        let farewell = state.wire.reset();
        self.finish(state, farewell, StreamEnd::Broken(Status::new(Code::ECONNRESET, "the stream was reset")));
    }

    /// Breaks the stream because of `status`, and tells the peer why if it understands that.
    pub(super) fn break_off(self: &Arc<Self>, mut state: MutexGuard<'_, StreamState>, status: Status) {
        if let Some(meta) = state.wire.last_frame().filter(|_| !state.is_gated()) {
            let _ = self.push(&mut state, &meta, self.encode_failure(&status));
        }
        let reset = state.wire.reset();
        self.finish(state, reset, StreamEnd::Broken(status));
    }

    /// The data of an end frame that says why a stream has failed.
    pub(super) fn encode_failure(&self, status: &Status) -> Segments {
        encode_error(status, 0, Signal::None, &self.table.limits).into()
    }

    /// Adds a frame to those that wait.
    pub(super) fn push(
        &self,
        state: &mut StreamState,
        meta: &StreamFrameMeta,
        data: Segments,
    ) -> Result<(), EncodeError> {
        meta.encode_frame(data, &self.table.limits).map(|frame| state.outbox.push(frame))
    }

    fn finish(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, StreamState>,
        farewell: Option<StreamFrameMeta>,
        end: StreamEnd,
    ) {
        if let Some(meta) = farewell {
            self.tell(&mut state, &meta);
        }
        self.end(state, end);
    }

    pub(super) fn end(&self, mut state: MutexGuard<'_, StreamState>, end: StreamEnd) {
        if matches!(state.delivery, Delivery::Awaited) {
            return self.on_answer(state, Err(end.into_status()));
        }
        state.on_end(end);
        let is_abandoned = state.is_abandoned();
        wake(state);
        self.table.remove(self.id, is_abandoned);
    }

    /// Sends a frame without data, after the frames that wait.
    pub(crate) fn tell(self: &Arc<Self>, state: &mut StreamState, meta: &StreamFrameMeta) {
        match state.send() {
            SendState::Opening => {
                // The frame has to wait for the response, which a caller would drop if the stream had ended before. It is
                // enough to keep the last frame. Only a peer that guessed the stream's id can cause others this early.
                state.outbox.clear();
                state.outbox.push(meta.to_frame());
            }
            SendState::Open | SendState::Finished => {
                state.outbox.push(meta.to_frame());
                self.flush_or_drain(state);
            }
            SendState::ClosedEarly | SendState::Closed => {}
        }
    }

    /// Returns true if other streams of the connection are likely to send soon, so that their frames can share a write.
    pub(super) fn others_follow(&self) -> bool {
        if self.table.dispatcher.is_current() {
            return ucrpc_transport::__private::more_tasks();
        }
        // One busy stream among idle ones must not wait for the dispatcher.
        self.table.len() >= DEFER_FROM && self.table.last_sender.swap(self.id, Ordering::Relaxed) != self.id
    }

    /// Sends what waits. If there is no room, a task goes on with it, so that readers and closed streams need not wait.
    pub(super) fn flush_or_drain(self: &Arc<Self>, state: &mut StreamState) {
        self.flush_or_drain_with(state, self.others_follow());
    }

    /// Like [`Self::flush_or_drain`], for a caller that already has the result of [`Self::others_follow`] in `more`.
    /// That method records the last sender, so calling it twice would give another result.
    pub(super) fn flush_or_drain_with(self: &Arc<Self>, state: &mut StreamState, more: bool) {
        let flushed = state.outbox.flush(more);
        if flushed.is_err() {
            // The connection has ended: no frame of a stream is larger than it allows.
            state.outbox.clear();
        }
        state.report_credit();
        if matches!(flushed, Ok(false)) && !std::mem::replace(&mut state.draining, true) {
            let stream = self.clone();
            self.table.draining.fetch_add(1, Ordering::AcqRel);
            let drain = std::future::poll_fn(move |cx| {
                let mut state = stream.lock();
                let _ = ready!(state.poll_flush(false, cx));
                state.draining = false;
                if stream.table.draining.fetch_sub(1, Ordering::AcqRel) == 1 && stream.table.len() == 0 {
                    stream.table.wake_task();
                }
                Poll::Ready(())
            });
            self.table.dispatcher.spawn_task(move || drain);
        }
    }

    /// Breaks the stream because a frame of it cannot be taken.
    fn refuse(
        self: &Arc<Self>,
        state: MutexGuard<'_, StreamState>,
        opening: bool,
        status: Status,
    ) -> Option<OpeningEnd> {
        let failed = opening.then(|| OpeningEnd::Failed(self.call, status.clone()));
        self.break_off(state, status);
        failed
    }

    fn on_frame(self: &Arc<Self>, meta: &StreamFrameMeta, mut data: Bytes) -> Option<OpeningEnd> {
        let mut state = self.lock();
        if state.is_abandoned() {
            return meta.unknown_stream_reply().map(|reset| OpeningEnd::Dropped(self.id, reset));
        }
        // A server keeps the data of its client's end frame like a message. On a client, it is the call's response.
        let is_kept = matches!(meta.kind, StreamFrameKind::Data | ATTACHMENT)
            || (meta.kind == StreamFrameKind::End && state.serves);
        if is_kept && state.wire.is_open() {
            data = self.count_unread(&mut state, data);
        } else if meta.kind == PACK && !data.is_empty() && state.reads_packs() {
            self.on_pack(state, data);
            return None;
        }
        let shortage = state.received.shortage();
        let end = self.handle_frame(state, meta, data);
        shortage.inspect(|budget| budget.make_room());
        end
    }

    /// Counts the data of a frame in the dispatcher's budget, and returns it.
    #[inline]
    pub(super) fn count_unread(self: &Arc<Self>, state: &mut StreamState, data: Bytes) -> Bytes {
        let budget = self.table.budget.get_or_init(|| Budget::of(&self.table.dispatcher, AtLimit::StreamsFail));
        state.received.count(self, state.wire.config(), budget, data)
    }

    #[inline(never)]
    fn on_pack(self: &Arc<Self>, mut state: MutexGuard<'_, StreamState>, data: Bytes) {
        if let Err(status) = self.receive_pack(&mut state, data) {
            return self.break_off(state, status);
        }

        let shortage = state.received.shortage();
        self.after_arrival(state);
        shortage.inspect(|budget| budget.make_room());
    }

    /// Sends the reports that new messages have made due.
    #[inline]
    pub(super) fn report_arrival(self: &Arc<Self>, state: &mut StreamState) {
        state.windows.on_arrival();
        if let Some(feedback) = state.wire.poll_postponed_feedback() {
            self.tell(state, &feedback);
        }
        self.grant(state);
    }

    /// Reports new messages, and wakes the reader.
    #[inline]
    fn after_arrival(self: &Arc<Self>, mut state: MutexGuard<'_, StreamState>) {
        self.report_arrival(&mut state);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
    }

    fn handle_frame(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, StreamState>,
        meta: &StreamFrameMeta,
        data: Bytes,
    ) -> Option<OpeningEnd> {
        let opening = state.wire.is_opening();
        let event = match state.wire.handle_frame(meta, data) {
            Ok(event) => event,
            Err(error) => {
                let status = state.violation(error);
                return self.refuse(state, opening, status);
            }
        };
        match event {
            StreamEvent::None if matches!(state.delivery, Delivery::Awaited) => self.on_frame_after_close(state, meta),
            StreamEvent::None if meta.kind == GRANT => {
                state.grants.note_grant(meta);
                wake(state);
            }
            StreamEvent::None if meta.kind == WINDOW => state.wire.note_window(meta),
            StreamEvent::None => self.on_note(state, meta),
            StreamEvent::Response(bytes) => return Some(OpeningEnd::Response(self.clone(), bytes)),
            StreamEvent::Message(message) => {
                state.received.push(message);
                self.after_arrival(state);
            }
            StreamEvent::Attached(parts) => {
                state.received.push_attached(parts);
                self.after_arrival(state);
            }
            StreamEvent::Writable => self.on_writable(state),
            StreamEvent::End(last) if state.serves => {
                state.finish_receiving(StreamEnd::Said(last));
                wake(state);
            }
            StreamEvent::End(last) => self.end(state, StreamEnd::Said(last)),
            StreamEvent::Closed => self.on_close(state, meta),
            StreamEvent::Reset => {
                let why = self.reset_by_peer(&state);
                self.end(state, StreamEnd::Broken(why));
            }
        }
        None
    }
}

pub(super) fn wake(mut state: MutexGuard<'_, StreamState>) {
    let wakers = [state.reader.take(), state.writer.take()];
    drop(state);
    wakers.into_iter().flatten().for_each(Waker::wake);
}

/// The streams of one connection.
pub(crate) struct Streams {
    pub(super) sender: Sender,
    pub(crate) dispatcher: Dispatcher,
    /// `None` if the connection cannot have side connections.
    pub(crate) sides: Option<Arc<Sides>>,
    /// How many streams have frames that a task still has to send. The streams may have ended.
    draining: AtomicUsize,
    /// How many streams of the table only wait for the answer to their Close.
    pub(super) unanswered: AtomicUsize,
    /// A stream of bytes was closed towards a peer that does not answer.
    pub(super) has_unconfirmed: AtomicBool,
    pub(super) has_forwarding: AtomicBool,
    open: Mutex<FxHashMap<i64, Arc<StreamCore>>>,
    abandoned: Mutex<Abandoned>,
    /// The length of `open`, for those that do not need its lock.
    len: AtomicUsize,
    /// The stream that has sent the last frame.
    last_sender: AtomicI64,
    next_id: AtomicI64,
    pub(crate) limits: Limits,
    pub(crate) max: usize,
    /// The limits of methods that are declared with `stream`, and of pushed streams.
    pub(super) config: StreamConfig,
    /// Wakes the task that serves or reads the connection.
    pub(super) task: OnceLock<Waker>,
    /// The task is woken at the end of each stream.
    watches_ends: AtomicBool,
    /// The task is woken when the last stream ends.
    watches_last_end: AtomicBool,
    /// The sum of the writers' [`UnsentBytes`].
    pub(super) unsent: AtomicUsize,
    /// That of the connection's dispatcher, from the first message on.
    pub(super) budget: OnceLock<Arc<Budget>>,
    pub(super) reading: Arc<Reading>,
    /// Set if the peer keeps to it.
    pub(super) credit: OnceLock<Arc<Credit>>,
    /// Only on the connections of tonic's tunnel.
    pub(crate) link: Option<Arc<Link>>,
}

#[cfg(all(debug_assertions, not(test)))]
impl Drop for Streams {
    fn drop(&mut self) {
        let left = *self.unsent.get_mut();
        assert!(left == 0 || std::thread::panicking(), "writers have left {left} unsent bytes in their table");
    }
}

impl Streams {
    /// An empty table for at most `max` streams.
    pub(crate) fn new(
        sender: Sender,
        sides: Option<Arc<Sides>>,
        limits: Limits,
        max: usize,
        config: StreamConfig,
        tunnel: Option<Arc<TunnelConfig>>,
    ) -> Arc<Self> {
        let (dispatcher, next_id) = (sender.dispatcher(), AtomicI64::new(1));
        let (open, len, last_sender, task, unsent, budget, reading) = Default::default();
        Arc::new(Self {
            link: tunnel.map(|config| Link::new(config, &sender, Arc::clone(&reading))),
            sender,
            dispatcher,
            sides,
            draining: AtomicUsize::new(0),
            unanswered: AtomicUsize::new(0),
            has_unconfirmed: AtomicBool::new(false),
            has_forwarding: AtomicBool::new(false),
            open,
            abandoned: Mutex::default(),
            len,
            last_sender,
            next_id,
            limits,
            max,
            config,
            task,
            watches_ends: AtomicBool::new(false),
            watches_last_end: AtomicBool::new(false),
            unsent,
            budget,
            reading,
            credit: OnceLock::new(),
        })
    }

    pub(super) fn remove(&self, id: i64, is_abandoned: bool) {
        // This comes first, so that a frame finds the stream in one of the two.
        if is_abandoned {
            self.abandoned.lock().insert(id);
        }

        self.credit.get().inspect(|credit| credit.forget(id));
        let mut open = self.open.lock();
        let (gone, left) = (open.remove(&id), open.len());
        self.len.store(left, Ordering::Release);
        drop((open, gone));
        if self.watches_ends.load(Ordering::Relaxed) || (left == 0 && self.watches_last_end.load(Ordering::Relaxed)) {
            self.wake_task();
        }
    }

    /// Has the connection's task woken whenever a stream ends.
    pub(crate) fn watch_ends(&self) {
        self.watches_ends.store(true, Ordering::Relaxed);
    }

    /// Has the connection's task woken whenever the last stream ends. Call this before looking whether there are streams. A client does so
    /// only when something waits for that, because waking its task takes the loop from the callers.
    #[inline]
    pub(crate) fn watch_last_end(&self) {
        if !self.watches_last_end.load(Ordering::Acquire) {
            // Either a stream that ends sees the flag, or this thread sees that it has left the table.
            let _open = self.open.lock();
            self.watches_last_end.store(true, Ordering::Release);
        }
    }

    /// Registers the connection's task. Only the first call has an effect.
    pub(crate) fn set_task(&self, waker: &Waker) {
        self.task.get_or_init(|| waker.clone());
        self.sides.iter().for_each(|sides| sides.set_task(waker));
    }

    pub(crate) fn wake_task(&self) {
        self.task.get().into_iter().for_each(Waker::wake_by_ref);
    }

    #[inline]
    pub(crate) fn get(&self, id: i64) -> Option<Arc<StreamCore>> {
        self.open.lock().get(&id).cloned()
    }

    /// Adds a stream. On a client, the `call` with this id opens it. On a server, the `peer` does, whose settings these are.
    pub(crate) fn open(
        self: &Arc<Self>,
        config: StreamConfig,
        call: i64,
        peer: Option<&StreamSettings>,
    ) -> Result<Arc<StreamCore>, Status> {
        if peer.is_some_and(|peer| peer.kind.is_some()) {
            self.start_credit().on_accepted();
        }
        self.open_as(self.new_id(), config, call, peer)
    }

    pub(super) fn new_id(&self) -> i64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn open_as(
        self: &Arc<Self>,
        id: i64,
        mut config: StreamConfig,
        call: i64,
        peer: Option<&StreamSettings>,
    ) -> Result<Arc<StreamCore>, Status> {
        let mut open = self.open.lock();
        // The application counts a stream as gone when it has closed it. A peer that never answers still meets a limit.
        let closed = self.unanswered.load(Ordering::Acquire).min(self.max);
        if open.len().saturating_sub(closed) >= self.max {
            let side = if peer.is_none() { "client" } else { "server" };
            let text = format!("more than {} streams on a connection: raise the {side}'s max_streams", self.max);
            return Err(Status::new(Code::ELIMIT, text));
        }
        let outbox = Outbox::new(self.sender.clone(), self.sides.clone().map(Path::of_stream));
        config.max_segment = config.max_segment.min(outbox.room(&self.limits));
        config.packs &= config.max_segment.min(config.max_message) >= MAX_PACK;
        self.link.iter().for_each(|link| link.configure(&mut config));
        let mut wire = peer.map_or_else(|| Stream::client(id, config), |peer| Stream::server(id, peer, config));
        wire.omit_source();
        let state = Mutex::new(StreamState::new(wire, peer.is_some(), outbox));
        let stream = Arc::new(StreamCore { state, table: self.clone(), id, call, forwarding: OnceLock::new() });
        open.insert(id, stream.clone());
        self.len.store(open.len(), Ordering::Release);
        Ok(stream)
    }

    /// Handles a frame.
    #[inline]
    pub(crate) fn on_frame(self: &Arc<Self>, meta: &StreamFrameMeta, data: Bytes) -> Option<OpeningEnd> {
        match &self.link {
            Some(link) => self.on_tunnel_frame(link, meta, data),
            None => self.deliver(meta, data),
        }
    }

    /// Hands a frame to its stream.
    pub(super) fn deliver(self: &Arc<Self>, meta: &StreamFrameMeta, data: Bytes) -> Option<OpeningEnd> {
        let Some(stream) = self.get(meta.stream_id) else {
            if let Some((control, number)) = Control::of(meta).filter(|_| meta.stream_id == CONNECTION) {
                self.on_control(control, number);
                return None;
            }
            return self.reset_for(meta, &data).map(|reset| OpeningEnd::Dropped(meta.stream_id, reset));
        };
        let end = stream.on_frame(meta, data);
        if matches!(end, Some(OpeningEnd::Failed(..))) {
            self.disown(meta);
        }
        end
    }

    /// Breaks the stream of a frame that cannot be taken.
    pub(crate) fn refuse(&self, meta: &StreamFrameMeta, status: Status) -> Option<OpeningEnd> {
        let Some(stream) = self.get(meta.stream_id) else {
            if self.reset_for(meta, &[]).is_some() {
                self.disown(meta);
            }
            return None;
        };

        let state = stream.lock();
        let opening = state.wire.is_opening();
        if opening || state.is_abandoned() {
            self.disown(meta);
        }
        stream.refuse(state, opening, status)
    }

    /// The answer to a frame whose stream is not in the table. There is one only if that stream has never sent anything.
    #[cold]
    fn reset_for(&self, meta: &StreamFrameMeta, data: &[u8]) -> Option<StreamFrameMeta> {
        let has_existed = (1..self.next_id.load(Ordering::Relaxed)).contains(&meta.stream_id);
        if has_existed && !self.abandoned.lock().contains(meta.stream_id, data) {
            return None;
        }
        meta.unknown_stream_reply()
    }

    /// Resets the sender of a frame, for a stream that has never sent anything. Best effort: we do not wait for a peer that floods
    /// unknown streams.
    pub(crate) fn disown(&self, meta: &StreamFrameMeta) {
        let _ = meta.unknown_stream_reply().map(|reset| self.sender.try_send(reset.to_frame()));
    }

    /// Ready when closing the connection loses no frame that has taken a side connection, or waits for one.
    pub(crate) fn poll_sides_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.sides.as_ref().map_or(Poll::Ready(()), |sides| sides.poll_close(self.is_flushed(), cx))
    }

    /// Returns false while frames wait for room, also those of streams that have ended. The connection's task is woken when the last
    /// of those has left.
    pub(crate) fn is_flushed(&self) -> bool {
        self.draining.load(Ordering::Acquire) == 0
    }

    /// Adds to the connection's error what a side connection has to do with it.
    pub(crate) fn explain(&self, status: Status) -> Status {
        match &self.sides {
            Some(sides) => sides.explain(status),
            None => status,
        }
    }

    /// Ends all streams and side connections when the connection ends.
    pub(crate) fn end(&self, status: &Status) {
        self.sides.iter().for_each(|sides| sides.end());
        let all: Vec<_> = self.open.lock().values().cloned().collect();
        for stream in all {
            stream.fail(status.clone());
        }
    }

    /// Returns true if the connection still takes frames.
    pub(crate) fn is_open(&self) -> bool {
        self.sender.is_open()
    }

    /// The client whose share the blocks of files count against, while they wait for this connection.
    pub(crate) fn file_client(&self) -> Option<Client> {
        Client::of(&self.sender.observer())
    }

    /// The number of streams that are open, or wait for the answer to their Close.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }
}
