//! The streams of one connection, and what they share.

use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use ucrpc_transport::{Dispatcher, Sender, lock::Mutex};

use super::core::{OpeningEnd, StreamCore};
use super::outbox::Outbox;
use super::reading::Reading;
use super::received::Budget;
use crate::side::{Path, Sides};
use crate::wire::stream::StreamConfig;
use crate::wire::{Limits, StreamFrameMeta, StreamSettings};
use crate::{Code, Status};

/// The streams of one connection.
pub(crate) struct Streams {
    sender: Sender,
    pub(crate) dispatcher: Dispatcher,
    /// `None` if the connection cannot have side connections.
    pub(crate) sides: Option<Arc<Sides>>,
    /// How many streams have frames that a task still has to send. The streams may have ended.
    pub(super) draining: AtomicUsize,
    open: Mutex<FxHashMap<i64, Arc<StreamCore>>>,
    /// The length of `open`, for those that do not need its lock.
    len: AtomicUsize,
    /// The stream that has sent the last frame.
    pub(super) last_sender: AtomicI64,
    next_id: AtomicI64,
    pub(crate) limits: Limits,
    pub(crate) max: usize,
    /// Wakes the task that serves or reads the connection.
    task: OnceLock<Waker>,
    /// The sum of the writers' [`UnsentBytes`](super::UnsentBytes).
    pub(super) unsent: AtomicUsize,
    /// That of the connection's dispatcher, from the first message on.
    pub(super) budget: OnceLock<Arc<Budget>>,
    pub(super) reading: Arc<Reading>,
}

impl Streams {
    /// An empty table for at most `max` streams.
    pub(crate) fn new(sender: Sender, sides: Option<Arc<Sides>>, limits: Limits, max: usize) -> Arc<Self> {
        let (dispatcher, next_id) = (sender.dispatcher(), AtomicI64::new(1));
        let (open, len, last_sender, task, unsent, budget, reading) = Default::default();
        Arc::new(Self {
            sender,
            dispatcher,
            sides,
            draining: AtomicUsize::new(0),
            open,
            len,
            last_sender,
            next_id,
            limits,
            max,
            task,
            unsent,
            budget,
            reading,
        })
    }

    pub(super) fn remove(&self, id: i64) {
        let mut open = self.open.lock();
        let (gone, left) = (open.remove(&id), open.len());
        self.len.store(left, Ordering::Release);
        drop((open, gone));
        self.task.get().filter(|_| left == 0).into_iter().for_each(Waker::wake_by_ref);
    }

    /// Registers the connection's task, which is also woken whenever the last stream ends. Only the first call has an effect.
    pub(crate) fn set_task(&self, waker: &Waker) {
        self.task.get_or_init(|| waker.clone());
        self.sides.iter().for_each(|sides| sides.set_task(waker));
    }

    pub(crate) fn wake_task(&self) {
        self.task.get().into_iter().for_each(Waker::wake_by_ref);
    }

    fn get(&self, id: i64) -> Option<Arc<StreamCore>> {
        self.open.lock().get(&id).cloned()
    }

    /// Adds a stream. On a client, the `call` with this id opens it. On a server, the `peer` does, whose settings these are.
    pub(crate) fn open(
        self: &Arc<Self>,
        mut config: StreamConfig,
        call: i64,
        peer: Option<&StreamSettings>,
    ) -> Result<Arc<StreamCore>, Status> {
        let mut open = self.open.lock();
        if open.len() >= self.max {
            let side = if peer.is_none() { "client" } else { "server" };
            let text = format!("more than {} streams on a connection: raise the {side}'s max_streams", self.max);
            return Err(Status::new(Code::ELIMIT, text));
        }
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let outbox = Outbox::new(self.sender.clone(), self.sides.clone().map(Path::of_stream));
        config.max_segment = config.max_segment.min(outbox.room(&self.limits));
        let stream = StreamCore::new(self.clone(), id, call, config, peer, outbox);
        open.insert(id, stream.clone());
        self.len.store(open.len(), Ordering::Release);
        Ok(stream)
    }

    /// Handles a frame.
    pub(crate) fn on_frame(&self, meta: &StreamFrameMeta, data: Bytes) -> Option<OpeningEnd> {
        let Some(stream) = self.get(meta.stream_id) else {
            return meta.unknown_stream_reply().map(|reset| OpeningEnd::Dropped(meta.stream_id, reset));
        };
        let end = stream.on_frame(meta, data);
        if matches!(end, Some(OpeningEnd::Failed(..))) {
            self.disown(meta);
        }
        end
    }

    /// Breaks the stream of a frame that cannot be taken.
    pub(crate) fn refuse(&self, meta: &StreamFrameMeta, status: Status) -> Option<OpeningEnd> {
        let stream = self.get(meta.stream_id);
        let opening = stream.as_ref().is_none_or(|stream| stream.lock().wire.is_opening());
        if opening {
            self.disown(meta);
        }
        let stream = stream?;
        stream.refuse(stream.lock(), opening, status)
    }

    /// Tells the sender of a frame that its stream does not exist here. Best effort: we do not wait for a peer that floods
    /// dead streams.
    pub(crate) fn disown(&self, meta: &StreamFrameMeta) {
        let _ = meta.unknown_stream_reply().map(|reset| self.sender.try_send(reset.to_frame()));
    }

    /// Ready when closing the connection loses no frame that has taken a side connection, or waits for one.
    pub(crate) fn poll_sides_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        let is_flushed = self.draining.load(Ordering::Acquire) == 0;
        self.sides.as_ref().map_or(Poll::Ready(()), |sides| sides.poll_close(is_flushed, cx))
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

    /// The number of open streams.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }
}
