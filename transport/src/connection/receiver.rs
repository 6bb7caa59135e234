//! The receiving half of a connection.

use std::{
    collections::VecDeque,
    future::Future,
    pin::Pin,
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll},
};

use bytes::Bytes;

#[cfg(doc)]
use crate::{Connection, ErrorKind};
use crate::{
    Frame, Result,
    connection::Sender,
    driver::current,
    link::inbox::Here,
    shared::connection::{Inlet, Shared},
};

/// The receiving half of a connection, from [`Connection::split`]. The connection stays open as long as this half
/// exists.
#[derive(Debug)]
pub struct Receiver {
    // Dropped before the sender: the peer hears that nobody takes its frames any more.
    inlet: Inlet,
    sender: Sender,
    /// Frames without a body that come before all others.
    batch: VecDeque<Bytes>,
    untold_frames: u32,
    untold_bytes: u64,
}

impl Receiver {
    pub(super) fn new(inlet: Inlet, sender: Sender) -> Self {
        Self { inlet, sender, batch: VecDeque::new(), untold_frames: 0, untold_bytes: 0 }
    }

    pub(crate) fn sender(&self) -> &Sender {
        &self.sender
    }

    /// Takes the next frame, and waits for it if necessary.
    ///
    /// # Errors
    /// The connection's terminal error, after every frame that had arrived was taken. An orderly close by the peer is
    /// [`ErrorKind::PeerClosed`].
    ///
    /// # Cancel safety
    /// Dropping the future loses no frame.
    pub fn recv(&mut self) -> Recv<'_> {
        Recv { receiver: self }
    }

    /// Makes all small frames that have arrived available to [`Receiver::next_head`], in one step. Returns true if nothing
    /// else waits, and the task will be woken for the next frame. Otherwise go on with [`Receiver::poll_recv`] after them.
    #[doc(hidden)]
    pub fn fetch(&mut self, cx: &Context<'_>) -> bool {
        let shared = self.sender.shared();
        // While this flag is set, the queue is empty until the connection ends.
        shared.reads_here.load(Ordering::Relaxed) && current::fetch_here(shared, &mut self.batch, cx.waker())
    }

    /// Takes the next of the fetched frames, which have no body.
    #[doc(hidden)]
    #[inline(always)]
    pub fn next_head(&mut self) -> Option<Bytes> {
        self.count(self.batch.front()?.len() as u64);
        self.batch.pop_front()
    }

    /// Returns true if [`Receiver::next_head`] has more.
    #[doc(hidden)]
    #[inline]
    pub fn has_heads(&self) -> bool {
        !self.batch.is_empty()
    }

    /// How many frames were taken, and how many have arrived.
    #[doc(hidden)]
    #[inline]
    pub fn progress(&self) -> (u64, u64) {
        let shared = self.sender.shared();
        (shared.consumed_frames.load(Ordering::Relaxed), shared.counters.frames_received.get())
    }

    /// Lets the dispatcher poll its sockets in the next turn. A local task calls this when its work has taken long.
    #[doc(hidden)]
    pub fn read_soon(&self) {
        current::read_soon(self.sender.shared());
    }

    /// Takes the next frame if it has arrived.
    ///
    /// # Errors
    /// The same as [`Receiver::recv`].
    pub fn try_recv(&mut self) -> Result<Option<Frame>> {
        if let Some(frame) = self.pop() {
            return Ok(Some(frame));
        }
        if self.sender.shared().reads_here.load(Ordering::Relaxed) {
            match current::take_here(self.sender.shared()) {
                Here::Frame(frame) => return Ok(Some(self.taken(frame))),
                Here::Nothing => {}
                Here::Elsewhere => self.read_elsewhere(),
            }
        }
        match self.sender.shared().end() {
            None => Ok(None),
            // The end was published after the last frame: look once more.
            Some(end) => match self.inlet.frames.pop() {
                Some(frame) => Ok(Some(frame)),
                None => Err(end.clone()),
            },
        }
    }

    /// Tells the dispatcher that frames are taken on another thread from now on. It then moves the frames that it has
    /// kept for a reader on its own thread to the queue.
    #[cold]
    fn read_elsewhere(&self) {
        let shared = self.sender.shared();
        shared.reads_here.store(false, Ordering::Release);
        shared.announce();
    }

    /// Polls for the next frame. [`Receiver::recv`] is made of this.
    ///
    /// # Errors
    /// The same as [`Receiver::recv`].
    #[inline]
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame>> {
        if let Some(frame) = self.pop() {
            return Poll::Ready(Ok(frame));
        }
        match current::poll_here(self.sender.shared(), cx.waker()) {
            Here::Frame(frame) => return Poll::Ready(Ok(self.taken(frame))),
            // The connection can't have ended: that happens on this thread, and takes the inbox away.
            Here::Nothing => {
                self.sender.shared().reads_here.store(true, Ordering::Relaxed);
                return Poll::Pending;
            }
            Here::Elsewhere => {}
        }
        self.sender.shared().reader.register(cx.waker());
        if self.sender.shared().reads_here.load(Ordering::Relaxed) {
            self.read_elsewhere();
        }
        match self.try_recv() {
            Ok(Some(frame)) => Poll::Ready(Ok(frame)),
            Ok(None) => Poll::Pending,
            Err(error) => Poll::Ready(Err(error)),
        }
    }

    /// Takes the next frame, and blocks the calling thread until it arrives.
    ///
    /// # Errors
    /// The same as [`Receiver::recv`], and [`ErrorKind::Invalid`] on the dispatcher's own thread, which would wait for
    /// itself.
    pub fn blocking_recv(&mut self) -> Result<Frame> {
        current::block_elsewhere(&self.sender.shared().dispatcher.clone(), self.recv())?
    }

    #[inline]
    fn pop(&mut self) -> Option<Frame> {
        let frame = self.batch.pop_front().map(Frame::from).or_else(|| self.inlet.frames.pop())?;
        Some(self.taken(frame))
    }

    /// Counts a frame that the application gets.
    #[inline(always)]
    fn taken(&mut self, frame: Frame) -> Frame {
        self.count(frame.len());
        frame
    }

    #[inline(always)]
    fn count(&mut self, bytes: u64) {
        let shared: &Shared = self.sender.shared();
        // Only this receiver writes these two, so a plain load and store do. The bytes go first: whoever sees a frame
        // counted sees its bytes.
        let add = |counter: &AtomicU64, n| counter.store(counter.load(Ordering::Relaxed) + n, Ordering::Release);
        add(&shared.consumed_bytes, bytes);
        add(&shared.consumed_frames, 1);
        self.untold_frames += 1;
        self.untold_bytes += bytes;
        if self.untold_frames >= shared.tell_frames.load(Ordering::Relaxed)
            || self.untold_bytes >= shared.tell_bytes.load(Ordering::Relaxed)
        {
            (self.untold_frames, self.untold_bytes) = (0, 0);
            shared.announce();
        }
    }
}

/// Future of [`Receiver::recv`].
#[derive(Debug)]
#[must_use = "futures do nothing unless awaited"]
pub struct Recv<'a> {
    receiver: &'a mut Receiver,
}

impl Future for Recv<'_> {
    type Output = Result<Frame>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.get_mut().receiver.poll_recv(cx)
    }
}
