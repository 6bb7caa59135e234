//! Local tasks: futures that run on the dispatcher's thread, between two turns of its event loop.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
    time::Duration,
};

use crate::{
    driver::core::Core,
    event::{poller::Key, table::Table, timer::TimerId},
    link::io::Timer,
    queue::Announce,
    shared::{
        connection::Phase,
        dispatcher::{self, SleepState},
        panics::guard,
        tasks::{LocalFuture, ReadyTasks, TaskWaker, Woken, is_current, with_ready},
    },
    turn::{Overrun, TurnBudget, coarse_now, with_budget},
};

/// How many quick tasks to poll in one turn before their frames leave. The [`TurnBudget`] ends the turn earlier if they are slow.
const TASKS_PER_TURN: usize = 256;

/// How many batches of messages to take from UCX after a long turn.
const BATCHES_AFTER_LONG_TURN: usize = 256;

struct Task {
    future: LocalFuture,
    state: Arc<TaskWaker>,
    waker: Waker,
}

/// A task while it is being polled. If the poll panics, the future is dropped during unwinding, like the local
/// variables of its code. So the values that it holds, such as a stream, can tell a panic from a normal end.
struct Polled<'a> {
    task: Option<Box<Task>>,
    dispatcher: &'a dispatcher::Shared,
}

impl Polled<'_> {
    /// Polls the task, and returns it if it must be polled again.
    #[inline]
    fn poll(mut self) -> Option<Box<Task>> {
        let task = self.task.as_mut()?;
        // A wake-up during the poll schedules the task again.
        task.state.is_listed.store(false, Ordering::Relaxed);
        if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_ready() {
            return None;
        }
        std::mem::ManuallyDrop::new(self).task.take()
    }
}

impl Drop for Polled<'_> {
    fn drop(&mut self) {
        guard(&self.dispatcher.counters, "the destructor of a task", || self.task = None);
    }
}

/// The local tasks of one dispatcher.
pub(crate) struct Tasks {
    /// `None` while the task is being polled.
    table: Table<Option<Box<Task>>>,
    dispatcher: Arc<dispatcher::Shared>,
}

impl Tasks {
    pub(crate) fn new(dispatcher: Arc<dispatcher::Shared>) -> Self {
        Self { table: Table::new(), dispatcher }
    }

    /// Adds a task. It is polled soon, but not within this call.
    pub(crate) fn spawn(&mut self, future: LocalFuture) {
        let key = self.table.insert(None);
        let (is_listed, queued) = (AtomicBool::new(false), Announce::new());
        let state = Arc::new(TaskWaker { key, is_listed, queued, dispatcher: self.dispatcher.clone() });
        state.wake_by_ref();
        self.put(key, Box::new(Task { future, waker: state.clone().into(), state }));
        self.dispatcher.counters.tasks.set(self.table.len() as u64);
    }

    /// Lets protocols read what has arrived, and then polls the tasks that are ready. Returns true if there was either.
    #[inline]
    pub(crate) fn run(this: &RefCell<Self>, core: &RefCell<Core>, dispatcher: &dispatcher::Shared) -> bool {
        with_budget(TurnBudget::begin);
        let share = with_budget(|budget| budget.resume(coarse_now));
        let arrived = with_ready(|ready| ready.arrived.len());
        for _ in 0..arrived.min(TASKS_PER_TURN) {
            if !Self::read_next(dispatcher) {
                break;
            }
            if Core::end_step(core) {
                Self::postpone(this, core, dispatcher, share);
                return true;
            }
        }
        let has_tasks = !dispatcher.woken_tasks.is_empty() || with_ready(|ready| ready.has_tasks());
        if has_tasks {
            Self::poll(this, core, dispatcher);
        }
        has_tasks || arrived > 0
    }

    /// Lets the next protocol with frames read. Returns false if there is none.
    #[inline(always)]
    pub(super) fn read_next(dispatcher: &dispatcher::Shared) -> bool {
        let Some(inbox) = with_ready(|ready| ready.arrived.pop_front()) else { return false };
        inbox.is_woken.set(false);
        if let Some(protocol) = &mut *inbox.protocol.borrow_mut() {
            let read = || protocol.read(&mut Context::from_waker(&inbox.waker.borrow()));
            if guard(&dispatcher.counters, "a protocol", read).is_none() {
                inbox.shared.want_close(Phase::Aborted);
            }
        }
        true
    }

    /// Tells the protocols that get no time in this turn, so that they know how long their frames have waited. The tasks still
    /// get their `share`.
    #[cold]
    fn postpone(this: &RefCell<Self>, core: &RefCell<Core>, dispatcher: &dispatcher::Shared, share: Option<Duration>) {
        for inbox in (0..).map_while(|at| with_ready(|ready| ready.arrived.get(at).cloned())) {
            if let Some(protocol) = &mut *inbox.protocol.borrow_mut() {
                protocol.postponed();
            }
        }
        with_budget(|budget| budget.grant(share.unwrap_or_default(), coarse_now()));
        Self::poll(this, core, dispatcher);
        Self::note_leftovers();
    }

    #[cold]
    fn note_leftovers() {
        if !with_ready(|ready| ready.is_empty()) {
            with_budget(|budget| budget.interrupt(coarse_now()));
        }
    }

    /// Does not borrow `this` while a future runs, so that the future can spawn other tasks. A panic ends only its own task.
    fn poll(this: &RefCell<Self>, core: &RefCell<Core>, dispatcher: &dispatcher::Shared) {
        with_ready(ReadyTasks::begin);
        for _ in 0..TASKS_PER_TURN {
            // This check is much cheaper than popping from an empty queue.
            if dispatcher.woken_tasks.is_empty() {
                break;
            }
            let Some(Woken(task)) = dispatcher.woken_tasks.pop() else { break };
            task.queued.begin_drain();
            with_ready(|ready| ready.wake(&task));
        }
        for _ in 0..TASKS_PER_TURN {
            let Some(key) = with_ready(ReadyTasks::next) else { return };
            let task = Polled { task: this.borrow_mut().table.get_mut(key).and_then(Option::take), dispatcher };
            match guard(&dispatcher.counters, "a task", || task.poll()).flatten() {
                Some(task) => this.borrow_mut().put(key, task),
                None => drop(this.borrow_mut().finish(key)),
            }
            if Core::end_step(core) {
                Self::note_leftovers();
                break;
            }
        }
        with_ready(|ready| ready.polled = None);
    }

    #[inline]
    fn put(&mut self, key: Key, task: Box<Task>) {
        if let Some(place @ None) = self.table.get_mut(key) {
            *place = Some(task);
        }
    }

    fn finish(&mut self, key: Key) -> Option<Box<Task>> {
        let task = self.table.remove(key).flatten();
        self.dispatcher.counters.tasks.set(self.table.len() as u64);
        task
    }

    /// Drops all tasks. Their destructors may spawn more tasks, which are dropped too.
    pub(crate) fn clear(this: &RefCell<Self>, dispatcher: &dispatcher::Shared) {
        loop {
            let keys = this.borrow().table.keys();
            if keys.is_empty() {
                break;
            }
            for key in keys {
                let task = this.borrow_mut().finish(key);
                guard(&dispatcher.counters, "the destructor of a task", || drop(task));
            }
        }
    }
}

impl Core {
    /// Ends a step of the application's code. Returns true if the turn has used up its time.
    #[inline]
    pub(crate) fn end_step(this: &RefCell<Self>) -> bool {
        let Some(overrun) = with_budget(|budget| budget.step(coarse_now)) else { return false };
        this.borrow_mut().catch_up(overrun);
        true
    }

    /// Makes the rest of the turn poll the sockets and timers.
    #[cold]
    fn catch_up(&mut self, overrun: Overrun) {
        self.io.turns_to_poll = 0;
        if overrun == Overrun::Long && self.io.needs_care() {
            // A turn takes only one batch of messages from UCX. A peer's PING would wait for as many long turns as there are
            // batches before it, while the control socket answers at once: that looks like a cut path.
            self.update_clock();
            for _ in 0..BATCHES_AFTER_LONG_TURN {
                if !(self.progress() | self.take_events()) {
                    break;
                }
            }
        }
    }

    /// Arms the timer of a [`crate::Sleep`], unless nobody waits for it any more.
    pub(crate) fn arm_sleep(&mut self, state: Arc<SleepState>) {
        if state.try_arm() {
            let id = self.io.timers.insert(state.at, Timer::Sleep(state.clone()));
            state.number.store(id.number(), Ordering::Relaxed);
        }
    }

    /// Cancels the timer of a [`crate::Sleep`].
    pub(crate) fn cancel_sleep(&mut self, state: &SleepState) {
        self.io.timers.cancel(TimerId::new(state.at, state.number.load(Ordering::Relaxed)));
    }
}

/// The waker for the future of `block_on`.
pub(crate) struct RootWaker {
    /// Set when the thread that runs the event loop wakes the future. Reading it needs no atomic read-modify-write.
    woken_here: AtomicBool,
    woken: AtomicBool,
    dispatcher: Arc<dispatcher::Shared>,
}

impl RootWaker {
    pub(crate) fn new(dispatcher: Arc<dispatcher::Shared>) -> Arc<Self> {
        Arc::new(Self { woken_here: AtomicBool::new(true), woken: AtomicBool::new(false), dispatcher })
    }

    /// Whether the future was woken since the last call.
    #[inline]
    pub(crate) fn take(&self) -> bool {
        let here = self.woken_here.load(Ordering::Relaxed);
        if here {
            self.woken_here.store(false, Ordering::Relaxed);
        }
        let elsewhere = self.woken.load(Ordering::Relaxed) && self.woken.swap(false, Ordering::AcqRel);
        here || elsewhere
    }

    #[inline]
    pub(crate) fn is_woken(&self) -> bool {
        self.woken_here.load(Ordering::Relaxed) || self.woken.load(Ordering::SeqCst)
    }
}

impl Wake for RootWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if is_current(self.dispatcher.id) {
            // This thread runs the event loop that reads the flag.
            self.woken_here.store(true, Ordering::Relaxed);
        } else {
            self.woken.store(true, Ordering::SeqCst);
            self.dispatcher.nudge();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::poll_fn;
    use std::rc::Rc;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering;
    use std::task::Poll;
    use std::task::Waker;
    use std::time::Duration;
    use std::time::Instant;

    use crate::ConnectionConfig;
    use crate::Dispatcher;
    use crate::DispatcherConfig;
    use crate::ListenConfig;
    use crate::LocalDispatcher;
    use crate::WaitPolicy;
    use crate::driver::current::spawn_local;

    /// Yields once.
    #[test]
    fn frames_travel_while_their_task_yields() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("dispatcher");
        let dispatcher = local.handle();
        let mut listener = dispatcher.listen("tcp://127.0.0.1:0", ListenConfig::default()).expect("listen");
        let arrived = Rc::new(RefCell::new(0));
        local.block_on(async {
            let client = dispatcher.connect(listener.local_address(), ConnectionConfig::default()).into_connection();
            client.opened().await.expect("open");
            let server = listener.accept().await.expect("accept");
            let count = arrived.clone();
            spawn_local(async move {
                for step in 1..=3 {
                    client.sender().send_deferred(&b"step"[..]).expect("room");
                    while server.stats().frames_received < step {
                        crate::driver::current::yield_turn().await;
                    }
                    *count.borrow_mut() = step;
                }
            })
            .expect("on the dispatcher");
            let deadline = Instant::now() + Duration::from_secs(20);
            while *arrived.borrow() < 3 && Instant::now() < deadline {
                dispatcher.sleep_until(Instant::now() + Duration::from_millis(1)).await;
            }
        });
        assert_eq!(*arrived.borrow(), 3);
    }

    /// Wakes a task twice, so that the second wake-up often comes while the task begins its poll. The poll must see what
    /// the other thread did before it, or another one must follow. With a plain store instead of `begin_drain`, one of about
    /// 300,000 rounds was lost.
    #[test]
    fn a_wake_up_at_the_start_of_a_poll_is_not_lost() {
        let config = DispatcherConfig { wait: WaitPolicy::Busy, ..DispatcherConfig::default() };
        let dispatcher = Dispatcher::spawn(config).expect("dispatcher");
        let (given, seen) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let (sender, wakers) = std::sync::mpsc::channel();
        let (from, to, mut sender) = (given.clone(), seen.clone(), Some(sender));
        dispatcher.spawn_task(move || {
            poll_fn(move |cx| {
                to.store(from.load(Ordering::Relaxed), Ordering::Relaxed);
                if let Some(sender) = sender.take() {
                    sender.send(cx.waker().clone()).expect("the test waits");
                }
                Poll::<()>::Pending
            })
        });
        let waker = wakers.recv().expect("the task runs");
        let begun = Instant::now();
        for round in (1..).take_while(|_| begun.elapsed() < Duration::from_secs(2)) {
            given.store(2 * round - 1, Ordering::Relaxed);
            waker.wake_by_ref();
            (0..round % 512).for_each(|step| _ = std::hint::black_box(step));
            given.store(2 * round, Ordering::Relaxed);
            waker.wake_by_ref();
            let started = Instant::now();
            while seen.load(Ordering::Relaxed) != 2 * round {
                assert!(started.elapsed() < Duration::from_secs(20), "round {round} was not seen");
                std::hint::spin_loop();
            }
        }
        dispatcher.shutdown();
    }

    /// Panics when it is dropped, and records whether the thread was already panicking.
    struct Falls(Rc<RefCell<Vec<bool>>>);

    impl Drop for Falls {
        fn drop(&mut self) {
            self.0.borrow_mut().push(std::thread::panicking());
            panic!("in a destructor");
        }
    }

    #[test]
    fn a_panic_ends_its_task_and_leaves_nothing_borrowed() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("dispatcher");
        let dropped = Rc::new(RefCell::new(Vec::new()));
        local.block_on(async {
            for panics in [false, true] {
                let falls = Falls(dropped.clone());
                // The future itself owns this value, not the code in it. So it is dropped together with the future.
                spawn_local(poll_fn(move |_| {
                    let _ = &falls;
                    assert!(!panics, "in a poll");
                    Poll::Ready(())
                }))
                .expect("on the dispatcher");
            }
            while dropped.borrow().len() < 2 {
                crate::driver::current::yield_turn().await;
            }
            assert_eq!(*dropped.borrow(), [false, true], "a value can tell that a panic drops it");
            let done = dropped.clone();
            spawn_local(async move { done.borrow_mut().clear() }).expect("on the dispatcher");
            while !dropped.borrow().is_empty() {
                crate::driver::current::yield_turn().await;
            }
        });
        let stats = local.handle().stats();
        assert_eq!((stats.panics, stats.tasks), (3, 0), "one poll and two destructors");
    }

    #[test]
    fn a_woken_task_is_polled_before_one_that_yielded() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("dispatcher");
        let order = Rc::new(RefCell::new(Vec::new()));
        let waiting: Rc<RefCell<Option<Waker>>> = Rc::default();
        local.block_on(async {
            let (trace, slot) = (order.clone(), waiting.clone());
            spawn_local(async move {
                let mut first = true;
                poll_fn(|cx| {
                    *slot.borrow_mut() = Some(cx.waker().clone());
                    if std::mem::take(&mut first) { Poll::Pending } else { Poll::Ready(()) }
                })
                .await;
                trace.borrow_mut().push("woken");
            })
            .expect("on the dispatcher");
            let (trace, slot) = (order.clone(), waiting.clone());
            spawn_local(async move {
                let yielded = crate::driver::current::yield_turn();
                let mut yielded = std::pin::pin!(yielded);
                poll_fn(|cx| {
                    let polled = yielded.as_mut().poll(cx);
                    // This wakes the other task after the current one has asked to continue. The other one is still
                    // polled first.
                    slot.borrow_mut().take().into_iter().for_each(Waker::wake);
                    polled
                })
                .await;
                trace.borrow_mut().push("yielded");
            })
            .expect("on the dispatcher");
            while order.borrow().len() < 2 {
                local.handle().sleep_until(Instant::now() + Duration::from_millis(1)).await;
            }
        });
        assert_eq!(*order.borrow(), ["woken", "yielded"]);
    }
}
