//! The receiving half of a connection.

use std::{
    future::Future,
    pin::Pin,
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll},
};

#[cfg(doc)]
use crate::{Connection, ErrorKind};
use crate::{Frame, Result, connection::Sender, driver::current, link::inbox::Here, shared::connection::Inlet};

/// The receiving half of a connection, from [`Connection::split`]. The connection stays open as long as this half
/// exists.
#[derive(Debug)]
pub struct Receiver {
    // Dropped before the sender: the peer hears that nobody takes its frames any more.
    inlet: Inlet,
    sender: Sender,
    untold_frames: u32,
    untold_bytes: u64,
}

impl Receiver {
    pub(super) fn new(inlet: Inlet, sender: Sender) -> Self {
        Self { inlet, sender, untold_frames: 0, untold_bytes: 0 }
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
    #[inline(always)]
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame>> {
        // While this flag is set, the queue is empty until the connection ends.
        if self.sender.shared().reads_here.load(Ordering::Relaxed) {
            match current::poll_here(self.sender.shared(), cx.waker()) {
                Here::Frame(frame) => return Poll::Ready(Ok(self.taken(frame))),
                Here::Nothing => return Poll::Pending,
                Here::Elsewhere => {}
            }
        }
        self.poll_queue(cx)
    }

    #[inline(never)]
    fn poll_queue(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame>> {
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
        let frame = self.inlet.frames.pop()?;
        Some(self.taken(frame))
    }

    /// Counts a frame that the application gets.
    #[inline(always)]
    fn taken(&mut self, frame: Frame) -> Frame {
        let shared = self.sender.shared();
        let bytes = frame.len();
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
        frame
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
