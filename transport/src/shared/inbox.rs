//! Frames for a reader that runs on the dispatcher's own thread. They wait in a plain list, while readers on other threads use
//! the lock-free queue and an atomic waker. This saves ten atomic read-modify-writes per frame.
//!
//! A [`Protocol`] stays on this thread, and the loop calls it without waking a task. Any other reader may move to another thread
//! at any time. The order of its frames stays the same, because it empties the queue before it looks at this list, and the whole
//! list moves to the queue before any later frame goes there.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use crate::{
    Frame,
    shared::{connection::Shared, tasks},
};

/// Reads a connection on its dispatcher's thread: see [`Receiver::serve`](crate::Receiver::serve).
#[doc(hidden)]
pub trait Protocol {
    /// Takes frames that have arrived. The loop has let go of its connections, so this may send. `cx` wakes [`Self::poll`].
    fn read(&mut self, cx: &mut Context<'_>);

    /// Does everything else, as a task: timers, waiting for room, and the end. The connection's end wakes it.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}

pub(crate) struct Inbox {
    pub(crate) shared: Arc<Shared>,
    pub(crate) frames: RefCell<VecDeque<Frame>>,
    pub(crate) waker: RefCell<Waker>,
    /// The reader will look at the frames without another wake-up.
    pub(crate) is_woken: Cell<bool>,
    pub(crate) protocol: RefCell<Option<Box<dyn Protocol>>>,
}

impl Inbox {
    pub(crate) fn new(shared: &Arc<Shared>) -> Rc<Self> {
        // Most connections never have more than one frame here.
        let (frames, waker) = (VecDeque::with_capacity(1).into(), Waker::noop().clone().into());
        Rc::new(Self { shared: shared.clone(), frames, waker, is_woken: false.into(), protocol: None.into() })
    }

    #[inline(always)]
    pub(crate) fn pop(&self) -> Option<Frame> {
        self.frames.borrow_mut().pop_front()
    }

    #[inline]
    pub(crate) fn register(&self, waker: &Waker) {
        if !self.waker.borrow().will_wake(waker) {
            self.is_woken.set(false);
            self.waker.replace(waker.clone());
        }
    }

    #[inline]
    pub(crate) fn has_protocol(&self) -> bool {
        !self.protocol.try_borrow().is_ok_and(|protocol| protocol.is_none())
    }

    /// Lets the reader look at the frames in the next turn.
    #[inline(always)]
    pub(crate) fn wake(self: &Rc<Self>) {
        if self.is_woken.replace(true) {
            return;
        }
        if self.has_protocol() && tasks::is_current(self.shared.dispatcher.id) {
            return tasks::with_ready(|ready| ready.arrived.push_back(self.clone()));
        }
        // A protocol's task reads, too, and leaves the flag alone.
        self.is_woken.set(!self.has_protocol());
        self.waker.borrow().wake_by_ref();
    }
}
