//! Stopping a server: its phases, and the tasks that have to end.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};

use slab::Slab;
use tokio::sync::Notify;
use ucrpc_transport::{Observer, Sender, lock::Mutex};

/// The phases of a server's life, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum ServerPhase {
    Running,
    /// New calls are refused. Running calls go on.
    Draining,
    /// Running calls are dropped.
    Stopped,
}

/// A connection or a listener.
struct Task {
    waker: Waker,
    /// `None` for a listener.
    client: Option<Client>,
}

/// An open connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) connection: Observer,
    /// How many connections the server had before.
    pub(crate) number: u64,
    pub(crate) name: Option<Arc<str>>,
}

/// The connections and listeners of a server.
#[derive(Default)]
struct Tasks {
    running: Slab<Task>,
    /// The keys of the connections, by [`Observer::id`].
    keys: HashMap<usize, usize>,
    accepted: u64,
    /// Wakers of those that wait for the end of all tasks.
    waiting: Vec<Waker>,
    /// Wakers of [`Stopping`].
    stopping: Slab<Waker>,
    /// Clients that got TCP although they had asked for something faster, by reason.
    fallbacks: BTreeMap<&'static str, u64>,
}

/// The phase of a server, and everything that has to end before it has stopped.
#[derive(Default)]
pub(crate) struct Life {
    phase: AtomicU8,
    tasks: Mutex<Tasks>,
    /// Wakes those who watch whether the server is ready.
    pub(crate) readiness: Notify,
}

impl Life {
    pub(crate) fn phase(&self) -> ServerPhase {
        match self.phase.load(Ordering::Acquire) {
            0 => ServerPhase::Running,
            1 => ServerPhase::Draining,
            _ => ServerPhase::Stopped,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock()
    }

    /// Moves on to `phase`, never back, and wakes every task.
    pub(crate) fn advance(&self, phase: ServerPhase) {
        self.phase.fetch_max(phase as u8, Ordering::AcqRel);
        self.readiness.notify_waiters();
        let wakers: Vec<_> = {
            let tasks = self.lock();
            let running = tasks.running.iter().map(|(_, task)| &task.waker);
            running.chain(tasks.stopping.iter().map(|(_, waker)| waker)).cloned().collect()
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Registers a task until the ticket is dropped.
    pub(crate) fn enroll(self: &Arc<Self>) -> Ticket {
        let task = Task { waker: Waker::noop().clone(), client: None };
        Ticket { life: self.clone(), key: self.lock().running.insert(task), noted: false }
    }

    /// The number of open connections and listeners.
    pub(crate) fn tasks(&self) -> u64 {
        self.lock().running.len() as u64
    }

    /// How many clients got TCP although they had asked for something faster, by reason.
    pub(crate) fn fallbacks(&self) -> Vec<(&'static str, u64)> {
        self.lock().fallbacks.iter().map(|(reason, count)| (*reason, *count)).collect()
    }

    /// The open connections.
    pub(crate) fn observers(&self) -> Vec<Observer> {
        self.clients().into_iter().map(|client| client.connection).collect()
    }

    pub(crate) fn clients(&self) -> Vec<Client> {
        self.lock().running.iter().filter_map(|(_, task)| task.client.clone()).collect()
    }

    /// Names the client of the connection with this [id](Observer::id).
    pub(crate) fn name_client(&self, connection: usize, name: Arc<str>) {
        let Tasks { keys, running, .. } = &mut *self.lock();
        if let Some(client) = keys.get(&connection).and_then(|key| running[*key].client.as_mut()) {
            client.name = Some(name);
        }
    }

    pub(crate) fn poll_empty(&self, cx: &Context<'_>) -> Poll<()> {
        let mut tasks = self.lock();
        if tasks.running.is_empty() {
            return Poll::Ready(());
        }
        if !tasks.waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            tasks.waiting.push(cx.waker().clone());
        }
        Poll::Pending
    }
}

/// A future that is ready when a server begins to stop: see [`CallContext::stopping`](crate::CallContext::stopping).
#[must_use = "futures do nothing unless polled"]
pub struct Stopping {
    life: Option<Arc<Life>>,
    /// The waker that the server has, and its place there.
    noted: Option<(usize, Waker)>,
}

impl Stopping {
    /// Without a server, it is never ready.
    pub(crate) fn new(life: Option<Arc<Life>>) -> Self {
        Self { life, noted: None }
    }
}

impl Future for Stopping {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { life, noted } = &mut *self;
        let Some(life) = life else { return Poll::Pending };
        if life.phase() != ServerPhase::Running {
            return Poll::Ready(());
        }
        if noted.as_ref().is_some_and(|(_, waker)| waker.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        let before = {
            let stopping = &mut life.lock().stopping;
            let before = noted.take().and_then(|(key, _)| stopping.try_remove(key));
            *noted = Some((stopping.insert(cx.waker().clone()), cx.waker().clone()));
            before
        };
        // Dropped outside the lock, because a waker may be the last owner of a task.
        drop(before);
        // `advance` changes the phase before it takes the lock, so either it has found the waker, or this finds the phase.
        if life.phase() == ServerPhase::Running { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for Stopping {
    fn drop(&mut self) {
        if let (Some(life), Some((key, _))) = (&self.life, &self.noted) {
            let waker = life.lock().stopping.try_remove(*key);
            drop(waker);
        }
    }
}

impl fmt::Debug for Stopping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stopping")
    }
}

/// Registers a task, so that [`Life::advance`] wakes it. Dropping the ticket says that the task has ended.
pub(crate) struct Ticket {
    life: Arc<Life>,
    key: usize,
    noted: bool,
}

impl Ticket {
    /// Registers the task's waker. It never changes, so the first call is enough.
    #[inline]
    pub(crate) fn note(&mut self, cx: &Context<'_>) {
        if !std::mem::replace(&mut self.noted, true) {
            self.life.lock().running[self.key].waker = cx.waker().clone();
        }
    }

    /// Adds a connection to the server's list.
    pub(crate) fn observe(&self, connection: &Sender) {
        let mut tasks = self.life.lock();
        if let Some(reason) = connection.fallback_reason() {
            *tasks.fallbacks.entry(reason.name()).or_default() += 1;
        }
        let client = Client { connection: connection.observer(), number: tasks.accepted, name: None };
        tasks.accepted += 1;
        tasks.keys.insert(client.connection.id(), self.key);
        tasks.running[self.key].client = Some(client);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let (own, waiting) = {
            let mut tasks = self.life.lock();
            let own = tasks.running.try_remove(self.key);
            if let Some(client) = own.as_ref().and_then(|task| task.client.as_ref()) {
                tasks.keys.remove(&client.connection.id());
            }
            let empty = tasks.running.is_empty();
            (own, if empty { std::mem::take(&mut tasks.waiting) } else { Vec::new() })
        };
        drop(own);
        waiting.into_iter().for_each(Waker::wake);
    }
}
