//! The receiving half of a connection.

use std::{
    future::Future,
    pin::Pin,
    rc::Rc,
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;

#[cfg(doc)]
use crate::{Connection, ErrorKind};
use crate::{
    Error, Frame, Result,
    connection::Sender,
    driver::current,
    shared::{
        connection::{Inlet, Shared},
        inbox::{Inbox, List, Protocol},
    },
};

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

    /// Gives the connection to a protocol. Call this on the dispatcher's own thread, and poll the future there in a task, which
    /// owns the protocol.
    pub(super) fn serve<P: Protocol + 'static>(mut self, make: impl FnOnce(Frames) -> P) -> Serving {
        let shared = self.sender.shared();
        let inbox = current::inbox(shared).unwrap_or_else(|| Inbox::new(shared));
        assert!(self.sender.dispatcher().is_current(), "a protocol runs on the dispatcher of its connection");
        // Most connections never need room for more than one head.
        let mut list = List { heads: Vec::with_capacity(1).into(), ..List::default() };
        while let Some(frame) = self.inlet.frames.pop().or_else(|| inbox.pop()) {
            let is_head = frame.body.is_empty() && list.others.is_empty();
            if is_head { list.heads.push_back(frame.head) } else { list.others.push_back(frame) }
        }
        inbox.frames.replace(list);
        // The protocol reads nothing before its task has a waker.
        inbox.register(Waker::noop());
        inbox.is_woken.set(true);
        inbox.called_by.set(Some(shared.dispatcher.id));
        inbox.protocol.replace(Some(Box::new(make(Frames { inbox: inbox.clone(), receiver: self }))));
        Serving(inbox)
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
            match current::own_inbox(self.sender.shared()).map(|inbox| inbox.pop()) {
                Some(frame) => return Ok(frame.map(|frame| self.taken(frame))),
                None => self.read_elsewhere(),
            }
        }
        match self.sender.shared().end().cloned() {
            None => Ok(None),
            // The end was published after the last frame: look once more.
            Some(end) => self.pop().map(Some).ok_or(end),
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
        if let Some(inbox) = current::inbox(self.sender.shared()) {
            if let Some(frame) = inbox.pop() {
                return Poll::Ready(Ok(self.taken(frame)));
            }
            inbox.is_woken.set(false);
            inbox.register(cx.waker());
            return Poll::Pending;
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
    fn taken(&mut self, mut frame: Frame) -> Frame {
        self.count(frame.len());
        frame.leave_quota(&self.inlet.shared.dispatcher.pool);
        frame
    }

    #[inline]
    fn count(&mut self, bytes: u64) {
        let shared: &Shared = &self.inlet.shared;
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

/// The frames that have arrived for a [`Portable`](crate::__private::Portable).
#[expect(missing_debug_implementations, reason = "only for ucrpc's own crates")]
pub struct Frames {
    pub(super) inbox: Rc<Inbox>,
    receiver: Receiver,
}

impl Frames {
    /// Takes the next frame if it has no body, and that is quick to tell.
    #[inline(always)]
    pub fn pop_head(&mut self) -> Option<Bytes> {
        let head = self.inbox.frames.borrow_mut().heads.pop_front()?;
        self.receiver.count(head.len() as u64);
        self.inbox.shared.dispatcher.pool.taken(&head);
        Some(head)
    }

    /// Takes the next frame.
    #[inline]
    pub fn pop(&mut self) -> Option<Frame> {
        let frame = self.inbox.pop()?;
        Some(self.receiver.taken(frame))
    }

    /// How many frames were taken.
    #[inline]
    pub fn taken(&self) -> u64 {
        self.inbox.shared.consumed_frames.load(Ordering::Relaxed)
    }

    /// How many frames wait.
    #[inline]
    pub fn left(&self) -> usize {
        let list = self.inbox.frames.borrow();
        list.heads.len() + list.others.len()
    }

    /// The error that ended the connection, after the last frame was taken.
    #[inline]
    pub fn end(&self) -> Option<&Error> {
        self.inbox.shared.end().filter(|_| self.left() == 0)
    }

    /// Asks for [`Portable::read`](crate::__private::Portable::read) in the next turn, after what was sent so far has left.
    pub fn later(&self) {
        if self.inbox.shared.end().is_some() { self.inbox.waker.borrow().wake_by_ref() } else { self.inbox.wake() }
    }

    /// Lets the dispatcher poll its sockets in the next turn, because this one has taken long.
    pub fn read_soon(&self) {
        current::read_soon(&self.inbox.shared);
    }
}

/// Future of [`Receiver::serve_portable`].
#[expect(missing_debug_implementations, reason = "only for ucrpc's own crates")]
pub struct Serving(Rc<Inbox>);

impl Future for Serving {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.register(cx.waker());
        self.0.protocol.borrow_mut().as_mut().map_or(Poll::Ready(()), |protocol| protocol.poll(cx))
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        drop((self.0.protocol.take(), self.0.frames.take()));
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
