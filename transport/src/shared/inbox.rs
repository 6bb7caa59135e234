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

use bytes::Bytes;

use crate::{
    Frame,
    shared::{connection::Shared, tasks},
};

/// Reads a connection on its dispatcher's thread: see [`Receiver::serve`](crate::Receiver::serve).
pub(crate) trait Protocol {
    /// Takes frames that have arrived. The loop has let go of its connections, so this may send. `cx` wakes [`Self::poll`].
    fn read(&mut self, cx: &mut Context<'_>);

    /// Says that frames wait, and that the turn has run out of time before [`Self::read`]. They were read before
    /// [`turn_began`](crate::turn::turn_began).
    fn postponed(&mut self) {}

    /// Does everything else, as a task: timers, waiting for room, and the end. The connection's end wakes it.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()>;
}

pub(crate) struct Inbox {
    pub(crate) shared: Arc<Shared>,
    pub(crate) frames: RefCell<List>,
    pub(crate) waker: RefCell<Waker>,
    /// The reader will look at the frames without another wake-up.
    pub(crate) is_woken: Cell<bool>,
    /// The id of the dispatcher, if the reader is a protocol.
    pub(crate) called_by: Cell<Option<u64>>,
    /// The protocol is [`Portable`](crate::connection::Portable).
    pub(crate) is_portable: Cell<bool>,
    pub(crate) protocol: RefCell<Option<Box<dyn Protocol>>>,
}

#[derive(Default)]
pub(crate) struct List {
    /// The first frames, as far as they have no body. A head is much cheaper to move than a [`Frame`].
    pub(crate) heads: VecDeque<Bytes>,
    pub(crate) others: VecDeque<Frame>,
}

impl Inbox {
    pub(crate) fn new(shared: &Arc<Shared>) -> Rc<Self> {
        let (frames, waker) = (RefCell::default(), Waker::noop().clone().into());
        Rc::new(Self {
            shared: shared.clone(),
            frames,
            waker,
            is_woken: false.into(),
            called_by: None.into(),
            is_portable: false.into(),
            protocol: None.into(),
        })
    }

    #[inline]
    pub(crate) fn pop(&self) -> Option<Frame> {
        let list = &mut *self.frames.borrow_mut();
        list.heads.pop_front().map(Frame::from).or_else(|| list.others.pop_front())
    }

    #[inline]
    pub(crate) fn register(&self, waker: &Waker) {
        if !self.waker.borrow().will_wake(waker) {
            self.is_woken.set(false);
            self.waker.replace(waker.clone());
        }
    }

    /// Lets the reader look at the frames in the next turn.
    #[inline(always)]
    pub(crate) fn wake(self: &Rc<Self>) {
        if self.is_woken.replace(true) {
            return;
        }
        let may_call = |id| tasks::is_current(id) || (self.is_portable.get() && tasks::is_current(tasks::borrowed(id)));
        if self.called_by.get().is_some_and(may_call) {
            return tasks::with_ready(|ready| ready.arrived.push_back(self.clone()));
        }
        // A protocol's task reads, too, and leaves the flag alone.
        self.is_woken.set(self.called_by.get().is_none());
        self.waker.borrow().wake_by_ref();
    }
}
