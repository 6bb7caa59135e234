//! The state that every connection has, whether it is open or opening and whatever transport carries it.

use std::{
    rc::Rc,
    sync::{
        Arc, Weak,
        atomic::Ordering::{Acquire, Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;

use crate::{
    Body, Error, Frame,
    config::ConnectionConfig,
    event::{pipe::ReadyPipe, poller::Key, timer::TimerId},
    framing::Framer,
    link::io::Io,
    memory::fork::Uninherited,
    plan::{Decision, PendingId},
    proto::{allowance::Allowance, connection::Connection, header::Credit},
    queue::{Receiver, Sender},
    shared::{
        connection::{AppHalf, DriverHalf, NO_RECEIVER, Outgoing, Shared},
        dispatcher,
        inbox::Inbox,
        info::Stall,
        listener::ListenerShared,
        placed::Placed,
    },
};

/// What the dispatcher knows about a connection's idleness: see `driver/conn/idle.rs`.
pub(crate) struct Idle {
    /// How many data frames had moved, in both directions, when the timer last fired.
    pub(crate) frames: u64,
    /// When that number last changed, the idle state was last offered, or the connection became unwatched.
    pub(crate) since: Instant,
    /// The only timer of a connection in the idle state. `None` outside that state.
    pub(crate) upkeep_at: Option<Instant>,
    /// When a stopping server dismissed a peer that has no heartbeat.
    pub(crate) dismissed_at: Option<Instant>,
    /// Counts the connection among the idle ones on which a server keeps its heartbeat.
    pub(crate) watched: Option<Arc<()>>,
}

/// Bytes that a transport has yet to send.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unsent {
    /// Those whose number falls as they leave.
    pub(crate) counted: u64,
    /// Those of transfers that report only their end.
    pub(crate) opaque: u64,
}

/// What the stall watchdog (`stall.rs`) saw the last time.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(super) sent: u64,
    pub(super) unsent: Unsent,
    pub(super) consumed: u64,
    /// True if frames were waiting to be sent.
    pub(super) queued: bool,
    /// True if frames were waiting for the application.
    pub(super) delivered: bool,
    /// The first of the looks in a row at which no waiting frame had left.
    pub(super) blocked_since: Option<Instant>,
    pub(super) warning: Warning,
}

/// The log line about the current stall.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Warning {
    #[default]
    None,
    Due(Stall, Instant),
    Logged(Stall),
}

/// The state that every connection has, whatever transport carries it.
pub(crate) struct ConnCore {
    pub(crate) key: Key,
    pub(crate) shared: Arc<Shared>,
    pub(crate) queue: Receiver<Outgoing>,
    pub(crate) deliver: Sender<Frame>,
    pub(crate) config: ConnectionConfig,
    pub(crate) proto: Connection<Frame>,
    /// How many consumed frames and bytes `proto` knows about.
    known: (u64, u64),
    next_pending: u32,
    /// The last body that the application was left to decide about.
    pub(crate) undecided: Weak<Decision>,
    /// The longest frame that may be copied straight to the wire, bytes.
    pub(crate) max_small: u64,
    pub(crate) pipes: Vec<(Uninherited<ReadyPipe>, Key)>,
    pub(crate) timer: Option<TimerId>,
    /// Whether a listener on this side accepted the connection.
    pub(crate) is_accepted: bool,
    /// When the last frame arrived over the socket; before the first one, when the handshake began.
    pub(crate) last_frame: Instant,
    /// The handle of an accepted connection. It goes to the listener when the connection is open.
    pub(crate) accepted: Option<(AppHalf, Arc<ListenerShared>)>,
    /// Counts the connection for the placement of others.
    pub(crate) placed: Placed,
    /// True if the kernel's keepalive was turned on because the peer paused.
    pub(crate) is_probed_by_kernel: bool,
    /// What the stall watchdog saw the last time.
    pub(crate) progress: Progress,
    /// When the stall watchdog looks next, for connections that have no heartbeat.
    pub(crate) look_at: Option<Instant>,
    pub(crate) idle: Idle,
    /// Whether the connection is already in `Io::ready`.
    pub(crate) is_ready: bool,
    /// More has happened than that whole frames have arrived, so the driver must look at the state and the timers.
    pub(crate) is_unsettled: bool,
    /// Frames for a reader on the dispatcher's own thread.
    pub(crate) inbox: Option<Rc<Inbox>>,
}

impl ConnCore {
    /// A function with which another thread has the connection served.
    pub(crate) fn waker(&self) -> impl FnOnce() + Send + use<> {
        let connection = self.shared.clone();
        move || connection.announce()
    }

    /// Names the peer of an open connection, for the log.
    pub(crate) fn remote(&self) -> Option<String> {
        self.shared.info.get().map(|info| info.remote())
    }

    pub(crate) fn new(half: DriverHalf, now: Instant) -> Self {
        let proto = Connection::new(&half.config.protocol_settings(), now);
        Self {
            key: Key { index: 0, generation: 0 },
            shared: half.shared,
            queue: half.queue,
            deliver: half.deliver,
            config: half.config,
            proto,
            known: (0, 0),
            next_pending: 0,
            undecided: Weak::new(),
            max_small: 0,
            pipes: Vec::new(),
            timer: None,
            is_accepted: false,
            last_frame: now,
            accepted: None,
            placed: Placed::default(),
            is_probed_by_kernel: false,
            progress: Progress::default(),
            look_at: None,
            idle: Idle { frames: 0, since: now, upkeep_at: None, dismissed_at: None, watched: None },
            is_ready: false,
            is_unsettled: false,
            inbox: None,
        }
    }

    /// Where the connection belongs if its protocol can wait, unless it is there already.
    pub(crate) fn elsewhere(&self, framer: Option<&dyn Framer>) -> Option<Arc<dispatcher::Shared>> {
        let (_, listener) = self.accepted.as_ref().filter(|_| framer.is_some_and(Framer::is_background))?;
        listener.background.get().filter(|to| to.id != self.shared.dispatcher.id).cloned()
    }

    /// Notes that the application decides about a body of `len` bytes later.
    pub(crate) fn postpone(&mut self, len: u64) -> Arc<Decision> {
        self.proto.postpone();
        self.next_pending = self.next_pending.wrapping_add(1);
        let decision = Decision::new(PendingId(self.next_pending), len);
        (self.undecided, self.is_unsettled) = (Arc::downgrade(&decision), true);
        decision
    }

    /// Credit to return to the peer, if there is enough to be worth a frame.
    #[inline]
    pub(crate) fn credit_due(&mut self) -> Option<Credit> {
        if !self.proto.is_native() {
            return None;
        }
        self.note_consumed();
        self.proto.credit_due()
    }

    /// Tells the protocol what the application has taken.
    #[inline]
    pub(crate) fn note_consumed(&mut self) {
        // The receiver adds the bytes before the frames, so the bytes read here cover at least these frames.
        let frames = self.shared.consumed_frames.load(Acquire);
        if frames != self.known.0 {
            let (frames, bytes) = if frames == NO_RECEIVER {
                let counters = &self.shared.counters;
                (counters.frames_received.get(), counters.bytes_received.get())
            } else {
                (frames, self.shared.consumed_bytes.load(Acquire))
            };
            let messages = (frames - self.known.0) as u32;
            self.proto.on_consumed(Credit { messages, bytes: bytes - self.known.1 });
            self.known = (frames, bytes);
        }
    }

    /// How many frames and bytes the application has taken.
    pub(crate) fn consumed(&mut self) -> (u64, u64) {
        self.note_consumed();
        self.known
    }

    /// Notes that the peer has sent something, and so is alive. That may end the idle state.
    #[inline]
    pub(crate) fn heard(&mut self, io: &mut Io) {
        if self.proto.heard(io.now) || self.is_in_idle_state() {
            self.make_ready(io);
        }
    }

    #[inline]
    pub(crate) fn is_in_idle_state(&self) -> bool {
        self.idle.upkeep_at.is_some()
    }

    /// Wakes the task of a reader on the dispatcher's thread, although it may have no frames.
    pub(crate) fn wake_task(&self) {
        self.inbox.iter().for_each(|inbox| inbox.waker.borrow().wake_by_ref());
    }

    /// Puts the connection at the end of the dispatcher's ready list.
    pub(crate) fn make_ready(&mut self, io: &mut Io) {
        if !self.is_ready {
            self.is_ready = true;
            io.ready.push_back(self.key);
        }
    }

    /// Passes a frame to the application. The caller wakes the reader.
    #[inline]
    pub(crate) fn hand_over(&mut self, frame: Frame) {
        if matches!(frame.body, Body::Empty) {
            return self.hand_over_head(frame.head);
        }
        self.count(frame.len());
        self.enqueue(frame);
    }

    /// Does the same for a frame without a body.
    #[inline(always)]
    pub(crate) fn hand_over_head(&mut self, head: Bytes) {
        self.count(head.len() as u64);
        if let Some(mut list) = self.inbox.as_ref().map(|inbox| inbox.frames.borrow_mut())
            && list.others.is_empty()
        {
            return list.heads.push_back(head);
        }
        self.enqueue(head.into());
    }

    /// Does the same for several of them.
    #[inline(always)]
    pub(crate) fn hand_over_heads(&mut self, heads: impl Iterator<Item = Bytes>) {
        let mut list = self.inbox.as_ref().map(|inbox| inbox.frames.borrow_mut()).filter(|list| list.others.is_empty());
        for head in heads {
            self.count(head.len() as u64);
            match &mut list {
                Some(list) => list.heads.push_back(head),
                None => self.enqueue(head.into()),
            }
        }
    }

    /// Checks and hands over at most `most` frames without a body that have arrived together. `next` returns each one that it could
    /// take from the allowance. Returns how much that was.
    #[inline(always)]
    pub(crate) fn receive_heads(
        &mut self,
        most: usize,
        mut next: impl FnMut(&mut Allowance) -> Option<Bytes>,
    ) -> Credit {
        let max_len = self.config.max_message.min(self.config.max_head.into());
        let mut allowance = self.proto.allowance(most.try_into().unwrap_or(u32::MAX), max_len);
        self.hand_over_heads(std::iter::from_fn(
            #[inline(always)]
            || next(&mut allowance),
        ));
        self.proto.admit_taken(&allowance);
        allowance.taken()
    }

    #[inline]
    fn count(&self, bytes: u64) {
        let counters = &self.shared.counters;
        counters.frames_received.add(1);
        counters.bytes_received.add(bytes);
    }

    #[inline(never)]
    fn enqueue(&self, frame: Frame) {
        if let Some(inbox) = &self.inbox {
            return inbox.frames.borrow_mut().others.push_back(frame);
        }
        let len = frame.len();
        // This fails if the application dropped the receiver. Every arriving frame then counts as consumed.
        if self.deliver.push(frame, len).is_err() {
            self.shared.announce();
        }
    }

    /// Frames and bytes that the application has not taken yet.
    #[inline]
    pub(crate) fn untaken(&self) -> (usize, u64) {
        let (shared, frames) = (&*self.shared, self.shared.consumed_frames.load(Acquire));
        // `NO_RECEIVER` is the highest number.
        if frames >= shared.counters.frames_received.get() || shared.end().is_some() {
            return (0, 0);
        }
        let bytes = shared.counters.bytes_received.get() - shared.consumed_bytes.load(Acquire);
        ((shared.counters.frames_received.get() - frames) as usize, bytes)
    }

    /// Lets the receiver report often enough what it has taken, if no more than `window` bytes may wait for it.
    pub(crate) fn report_within(&self, window: u64) {
        self.shared.tell_bytes.fetch_min((window / 8).max(1), Relaxed);
    }

    /// Ends a read that has handed frames over.
    #[inline(always)]
    pub(crate) fn on_frames(&mut self, io: &Io) {
        self.last_frame = io.now;
        if !self.proto.is_open() || (self.inbox.is_none() && self.needs_look()) {
            self.is_unsettled = true;
        }
        self.wake_reader();
    }

    /// Wakes the reader, on whichever thread it waits.
    #[inline(always)]
    pub(crate) fn wake_reader(&mut self) {
        match &self.inbox {
            Some(inbox) => inbox.wake(),
            None => self.shared.reader.wake(),
        }
    }

    /// Lets all frames go to the queue, except those that a protocol has already.
    fn leave_inbox(&mut self) -> Option<Rc<Inbox>> {
        let inbox = self.inbox.take()?;
        if inbox.called_by.get().is_none() {
            std::iter::from_fn(|| inbox.pop()).for_each(|frame| self.enqueue(frame));
        }
        Some(inbox)
    }

    /// Notices a reader that is gone, has moved to another thread, or wants to read again. It announces the connection then.
    pub(crate) fn follow_reader(&mut self) {
        let is_here = self.shared.reads_here.load(Relaxed) && self.shared.consumed_frames.load(Acquire) != NO_RECEIVER;
        if !is_here && self.leave_inbox().is_some() {
            self.shared.reader.wake();
        }
        if self.shared.wants_read.load(Relaxed) && self.shared.wants_read.swap(false, Relaxed) {
            self.wake_reader();
        }
    }

    /// Ends the connection for its handles. They still receive every frame that has arrived.
    pub(crate) fn finish(&mut self, error: Error) {
        let inbox = self.leave_inbox();
        self.shared.finish(error);
        inbox.inspect(|inbox| inbox.waker.borrow().wake_by_ref());
    }
}
