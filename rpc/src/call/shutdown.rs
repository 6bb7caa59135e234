//! Stopping a server: its phases, and the tasks that have to end.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Waker};

use slab::Slab;
use tokio::sync::{Notify, futures::OwnedNotified, watch};
use ucrpc_transport::{__private::Mutex, Observer, Sender};

/// The phases of a server's life, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum ServerPhase {
    Running,
    /// Clients are sent away, and the new calls of those that cannot be told are refused. Running calls go on.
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
    /// Clients that got TCP although they had asked for something faster, by reason.
    fallbacks: BTreeMap<&'static str, u64>,
    /// The bytes of the connections that have ended.
    ended: Traffic,
}

/// The bytes that were received and sent, by the label of their transport.
type Traffic = BTreeMap<&'static str, (u64, u64)>;

impl Client {
    fn add_to(&self, traffic: &mut Traffic) {
        let Some(info) = self.connection.info() else { return };
        let stats = self.connection.stats();
        let (received, sent) = traffic.entry(info.transport.label()).or_default();
        *received += stats.bytes_received;
        *sent += stats.bytes_sent;
    }
}

/// The phase of a server, and everything that has to end before it has stopped.
#[derive(Default)]
pub(crate) struct Life {
    phase: AtomicU8,
    tasks: Mutex<Tasks>,
    /// Wakes those who watch whether the server is ready.
    pub(crate) readiness: Notify,
    /// Wakes each [`Stopping`].
    stopping: Arc<Notify>,
    /// Wakes those who wait for the end of all tasks.
    emptied: Notify,
    /// Sends nothing. Its receivers learn when this value is dropped.
    pub(crate) dropped: watch::Sender<()>,
}

impl Life {
    pub(crate) fn phase(&self) -> ServerPhase {
        match self.phase.load(Ordering::Acquire) {
            0 => ServerPhase::Running,
            1 => ServerPhase::Draining,
            _ => ServerPhase::Stopped,
        }
    }

    /// Moves on to `phase`, never back, and wakes every task.
    pub(crate) fn advance(&self, phase: ServerPhase) {
        self.phase.fetch_max(phase as u8, Ordering::AcqRel);
        self.readiness.notify_waiters();
        self.stopping.notify_waiters();
        let wakers: Vec<_> = self.tasks.lock().running.iter().map(|(_, task)| task.waker.clone()).collect();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Registers a task until the ticket is dropped.
    pub(crate) fn enroll(self: &Arc<Self>) -> Ticket {
        let task = Task { waker: Waker::noop().clone(), client: None };
        Ticket { life: self.clone(), key: self.tasks.lock().running.insert(task), noted: false }
    }

    /// The number of open connections and listeners.
    pub(crate) fn tasks(&self) -> u64 {
        self.tasks.lock().running.len() as u64
    }

    /// How many clients got TCP although they had asked for something faster, by reason.
    pub(crate) fn fallbacks(&self) -> Vec<(&'static str, u64)> {
        self.tasks.lock().fallbacks.iter().map(|(reason, count)| (*reason, *count)).collect()
    }

    /// The bytes of all connections so far. The lock keeps one that ends meanwhile from counting twice, or not at all.
    pub(crate) fn traffic(&self) -> Traffic {
        let tasks = self.tasks.lock();
        let mut traffic = tasks.ended.clone();
        tasks.running.iter().flat_map(|(_, task)| &task.client).for_each(|client| client.add_to(&mut traffic));
        traffic
    }

    /// The open connections.
    pub(crate) fn observers(&self) -> Vec<Observer> {
        self.clients().into_iter().map(|client| client.connection).collect()
    }

    pub(crate) fn clients(&self) -> Vec<Client> {
        self.tasks.lock().running.iter().filter_map(|(_, task)| task.client.clone()).collect()
    }

    /// Names the client of the connection with this [id](Observer::id).
    pub(crate) fn name_client(&self, connection: usize, name: Arc<str>) {
        let Tasks { keys, running, .. } = &mut *self.tasks.lock();
        if let Some(client) = keys.get(&connection).and_then(|key| running[*key].client.as_mut()) {
            client.name = Some(name);
        }
    }

    /// Waits until all tasks have ended.
    pub(crate) async fn ended(&self) {
        loop {
            // From here on, no end is missed.
            let emptied = self.emptied.notified();
            if self.tasks() == 0 {
                return;
            }
            emptied.await;
        }
    }
}

/// A future that is ready when a server begins to stop: see [`CallContext::stopping`](crate::CallContext::stopping).
#[must_use = "futures do nothing unless polled"]
pub struct Stopping(Option<(Arc<Life>, Pin<Box<OwnedNotified>>)>);

impl Stopping {
    /// Without a server, it is never ready.
    pub(crate) fn new(life: Option<&Arc<Life>>) -> Self {
        Self(life.map(|life| (life.clone(), Box::pin(life.stopping.clone().notified_owned()))))
    }
}

impl Future for Stopping {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // `advance` changes the phase before it notifies, so a notification that came before `new` shows in the phase.
        let Some((life, notified)) = &mut self.0 else { return Poll::Pending };
        if life.phase() == ServerPhase::Running { notified.as_mut().poll(cx) } else { Poll::Ready(()) }
    }
}

debug!(Stopping);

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
            self.life.tasks.lock().running[self.key].waker = cx.waker().clone();
        }
    }

    /// Adds a connection to the server's list.
    pub(crate) fn observe(&self, connection: &Sender) {
        let mut tasks = self.life.tasks.lock();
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
        let mut tasks = self.life.tasks.lock();
        let own = tasks.running.remove(self.key);
        if let Some(client) = &own.client {
            tasks.keys.remove(&client.connection.id());
            client.add_to(&mut tasks.ended);
        }
        let is_last = tasks.running.is_empty();
        drop((tasks, own));
        if is_last {
            self.life.emptied.notify_waiters();
        }
    }
}
