//! The local tasks that a dispatcher polls next, and the wakers that add tasks from any thread.

use std::{
    cell::RefCell,
    collections::VecDeque,
    mem::ManuallyDrop,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Wake,
};

pub(crate) use super::{
    command::LocalFuture,
    dispatcher::{TaskWaker, Woken, is_current, set_current},
};
use crate::{event::poller::Key, shared::inbox::Inbox};

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    #[inline]
    fn wake_by_ref(self: &Arc<Self>) {
        if is_current(self.dispatcher.id) {
            with_ready(|ready| ready.wake(self));
        } else {
            self.wake_from_elsewhere();
        }
    }
}

impl TaskWaker {
    #[inline(never)]
    fn wake_from_elsewhere(self: &Arc<Self>) {
        if self.queued.announce() {
            let _waking = self.dispatcher.begin_waking();
            self.dispatcher.woken_tasks.push(Woken(self.clone()));
            if self.dispatcher.is_stopped() { self.dispatcher.forget_woken() } else { self.dispatcher.nudge() }
        }
    }
}

thread_local! {
    /// What this dispatcher runs next. It is empty while none runs, and without a destructor each use saves a check.
    static READY: RefCell<ManuallyDrop<ReadyTasks>> = const { RefCell::new(ManuallyDrop::new(ReadyTasks::NONE)) };
}

/// Calls `act` with the ready tasks of the dispatcher that runs on this thread.
#[inline]
pub(crate) fn with_ready<R>(act: impl FnOnce(&mut ReadyTasks) -> R) -> R {
    READY.try_with(|ready| act(&mut ready.borrow_mut())).expect("it has no destructor")
}

/// The id that marks a thread while it runs the borrowed loop of dispatcher `id`. To all other code, that is a foreign thread.
pub(crate) const fn borrowed(id: u64) -> u64 {
    !id
}

/// The tasks that a dispatcher polls next. They are stored apart from the futures, because wakers are called during a
/// poll.
///
/// A task that wakes itself during its poll yields: it continues in the next turn, after the other tasks have run and
/// the frames that it sent have left. A task that another task wakes is polled in the same turn.
pub(crate) struct ReadyTasks {
    /// Connections whose protocols have frames to read.
    pub(crate) arrived: VecDeque<Rc<Inbox>>,
    ready: VecDeque<Key>,
    /// Tasks that woke themselves in this turn.
    yielded: Vec<Key>,
    pub(crate) polled: Option<Key>,
}

impl ReadyTasks {
    pub(crate) const NONE: Self =
        Self { arrived: VecDeque::new(), ready: VecDeque::new(), yielded: Vec::new(), polled: None };

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.arrived.is_empty() && !self.has_tasks()
    }

    #[inline]
    pub(crate) fn has_tasks(&self) -> bool {
        !(self.ready.is_empty() && self.yielded.is_empty())
    }

    #[inline]
    pub(crate) fn wake(&mut self, task: &TaskWaker) {
        if !task.is_listed.load(Relaxed) {
            task.is_listed.store(true, Relaxed);
            if self.polled == Some(task.key) { self.yielded.push(task.key) } else { self.ready.push_back(task.key) }
        }
    }

    /// Takes the task to poll now.
    #[inline]
    pub(crate) fn next(&mut self) -> Option<Key> {
        self.polled = self.ready.pop_front();
        self.polled
    }

    /// Starts a turn with the tasks that yielded in the last one.
    #[inline]
    pub(crate) fn begin(&mut self) {
        if !self.yielded.is_empty() {
            self.ready.extend(self.yielded.drain(..));
        }
    }
}
