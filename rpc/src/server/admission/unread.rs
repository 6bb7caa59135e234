//! Responses that a client has not read yet, for every protocol.
//!
//! When a connection has its share of the server's limit, its handlers are paused until the client has read more. Paused
//! handlers may hold locks that other clients need. So if the client does not read, they go on, and their responses are
//! refused.
//!
//! In tonic's tunnel, handlers are tasks that nothing pauses, and no response is refused. As with tonic, the calls that were running
//! bound that memory, because the session reads no requests while responses wait.
//!
//! A call that is paused does not take its handler's result from the pool. So workers pause when such results pile up.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use ucrpc_transport::{__private::Mutex, Dispatcher};

use super::result_backlog::ResultBacklog;
use crate::alarm;
use crate::server::metrics::stats::count;
use crate::server::shared::ServerInner;
use crate::{Code, Status};

/// A client that has read no response for this long is not waited for.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The unread responses of one connection.
pub(crate) struct Unread {
    server: Arc<ServerInner>,
    dispatcher: Dispatcher,
    bytes: AtomicUsize,
    /// When the client last read a response, or last had less than its share to read.
    read_at: Mutex<Instant>,
    /// Wakes one paused handler, which wakes the next if there is room.
    room: Notify,
    result_backlog: ResultBacklog,
}

impl Unread {
    pub(crate) fn new(server: Arc<ServerInner>, dispatcher: Dispatcher) -> Arc<Self> {
        let (bytes, read_at) = (AtomicUsize::new(0), Mutex::new(Instant::now()));
        Arc::new(Self {
            server,
            dispatcher,
            bytes,
            read_at,
            room: Notify::new(),
            result_backlog: ResultBacklog::default(),
        })
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Counts responses that wait for the client.
    pub(crate) fn add(&self, bytes: usize) {
        if !self.is_full() {
            *self.read_at.lock() = Instant::now();
        }
        self.server.admission.count_unread(0, bytes);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts responses that the client has read.
    pub(crate) fn remove(&self, bytes: usize) {
        *self.read_at.lock() = Instant::now();
        self.discard(bytes);
    }

    /// Counts responses that were dropped, which is no reason to wait longer for the client.
    pub(crate) fn discard(&self, bytes: usize) {
        self.server.admission.count_unread(bytes, 0);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.room.notify_one();
    }

    /// Until when the server waits for the client to read its next response.
    pub(crate) fn patient_until(&self) -> Instant {
        *self.read_at.lock() + READ_TIMEOUT
    }

    /// Returns true if a response of `len` bytes may wait behind the others.
    pub(crate) fn check(&self, len: usize) -> Result<(), Status> {
        let (admission, unread) = (&self.server.admission, self.bytes());
        // Pausing keeps a client that reads within one response of its share. Only the server's whole limit applies to it.
        let fits = unread == 0
            || self.server.tunnel.is_some()
            || admission.may_leave_unread(unread, len)
            || (admission.may_leave_unread(0, len) && (!self.is_full() || Instant::now() < self.patient_until()));
        if fits {
            return Ok(());
        }
        count(&self.server.counters.limited);
        let text = format!(
            "the client has left too many responses unread: {unread} bytes, its share of the server's max_running_bytes of {}",
            admission.max_bytes
        );
        Err(Status::new(Code::ELIMIT, text).after_handler(true))
    }

    #[inline]
    fn is_full(&self) -> bool {
        let unread = self.bytes();
        unread > 0 && self.server.tunnel.is_none() && !self.server.admission.may_leave_unread(unread, 0)
    }

    /// Waits until there is room for a response, or the client is not waited for any more.
    async fn wait(self: Arc<Self>) {
        loop {
            let until = self.patient_until();
            if !self.is_full() || until <= Instant::now() {
                return self.room.notify_one();
            }
            let is_read = alarm::until(&self.dispatcher, Some(until), pin!(self.room.notified())).await.is_some();
            if !is_read && Instant::now() < until {
                // The dispatcher stops, and no timer waits any more.
                return;
            }
        }
    }

    /// Counts a worker's result until the guard is dropped.
    pub(crate) fn add_finished(self: Arc<Self>, bytes: usize) -> Finished {
        self.result_backlog.add(bytes);
        Finished { unread: self, bytes }
    }

    async fn wait_until_taken(self: Arc<Self>, method: usize) {
        self.result_backlog.room(method).await;
    }
}

/// A result that a worker has left for its connection.
pub(crate) struct Finished {
    unread: Arc<Unread>,
    bytes: usize,
}

impl Drop for Finished {
    fn drop(&mut self) {
        self.unread.result_backlog.remove(self.bytes);
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.server.admission.count_unread(self.bytes(), 0);
    }
}

/// Holds one handler back.
#[derive(Default)]
pub(crate) struct Pause(Option<Pin<Box<dyn Future<Output = ()> + Send>>>);

impl Pause {
    /// Ready if the handler may be polled.
    #[inline]
    pub(crate) fn poll(&mut self, unread: &Arc<Unread>, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_while(unread.is_full(), || unread.clone().wait(), cx)
    }

    /// Ready if a worker may poll the handler of the method with this index.
    pub(crate) fn poll_on_worker(&mut self, unread: &Arc<Unread>, method: usize, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_while(unread.result_backlog.is_full(), || unread.clone().wait_until_taken(method), cx)
    }

    #[inline]
    fn poll_while<F>(&mut self, must_wait: bool, wait: impl FnOnce() -> F, cx: &mut Context<'_>) -> Poll<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.0.is_some() || must_wait {
            ready!(self.0.get_or_insert_with(|| Box::pin(wait())).as_mut().poll(cx));
            self.0 = None;
        }
        Poll::Ready(())
    }
}
