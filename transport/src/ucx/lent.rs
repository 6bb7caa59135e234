//! Returns memory that UCX has lent us to the worker's thread.
//!
//! Only the worker's thread may release the descriptors of received messages, but the application may drop them on any
//! thread. So every drop posts to a lock-free queue, which the worker empties at each progress.

use std::{ptr::NonNull, sync::Arc};

use crossbeam_queue::SegQueue;
use ucx_sys::{Ucx, ucp_worker_h};

use crate::{lock::Mutex, memory::fork::Epoch};

/// A descriptor: the data pointer that UCX passed to the message handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Desc(pub(super) NonNull<u8>);

// SAFETY: only the address travels between threads. It is read as data (immutable until released) by whoever holds the
// one owner of it, and given to UCX only by the worker's thread.
unsafe impl Send for Desc {}
// SAFETY: as above: shared access is reading only.
unsafe impl Sync for Desc {}

/// Something to return to UCX.
pub(super) enum Return {
    /// The data of an eager message.
    Eager(Desc),
    /// The same, if a forked child may still read it. Over shared memory, the child would see the descriptor's next message.
    Forked(Desc),
    /// An announcement that nobody fetched. UCX then tells the sender that its send is done.
    Announced(Desc),
    /// A connection request that nobody accepted, by its number.
    Request(u64),
    /// A region that a deferred send waits for has been registered, or cannot be.
    Prepared,
}

/// The queue that a worker shares with everything it has lent out.
pub(super) struct Returns {
    queue: SegQueue<Return>,
    /// The worker, so that it can be woken. `None` when it has ended, which requires this lock.
    worker: Mutex<Option<Signal>>,
}

struct Signal {
    ucx: &'static Ucx,
    worker: ucp_worker_h,
}

// SAFETY: the handle is used for `ucp_worker_signal` only, which any thread may call while the worker lives; the mutex
// around it is taken for the call, and `close` takes it before the worker is destroyed.
unsafe impl Send for Signal {}

impl Returns {
    pub(super) fn new(ucx: &'static Ucx, worker: ucp_worker_h) -> Arc<Self> {
        Arc::new(Self { queue: SegQueue::new(), worker: Mutex::new(Some(Signal { ucx, worker })) })
    }

    /// The next thing to return.
    #[inline]
    pub(super) fn pop(&self) -> Option<Return> {
        self.queue.pop()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Posts something that somebody else waits for, and wakes the worker.
    fn push_urgent(&self, item: Return) {
        self.queue.push(item);
        if let Some(signal) = &*self.worker.lock() {
            // SAFETY: the worker lives while the lock is held and the option is filled.
            unsafe { signal.ucx.ucp_worker_signal(signal.worker) };
        }
    }

    /// Lets the worker go on with its deferred sends.
    pub(super) fn post_prepared(&self) {
        self.push_urgent(Return::Prepared);
    }

    /// Lets the worker reject a connection request at its next progress.
    pub(super) fn post_rejection(&self, number: u64) {
        self.queue.push(Return::Request(number));
    }

    /// Makes sure that nobody signals the worker from now on.
    pub(super) fn close(&self) {
        *self.worker.lock() = None;
    }
}

/// The data of an eager message, in UCX's own memory.
pub(super) struct Lent {
    data: Desc,
    len: usize,
    since: Epoch,
    returns: Arc<Returns>,
}

impl Lent {
    /// # Safety
    /// `data` was given to the message handler with `UCP_AM_RECV_ATTR_FLAG_DATA` and `len`, and the handler answers
    /// `UCS_INPROGRESS`. The worker is not destroyed before this value has come back through `returns`.
    pub(super) unsafe fn new(data: NonNull<u8>, len: usize, returns: Arc<Returns>) -> Self {
        Self { data: Desc(data), len, since: Epoch::now(), returns }
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: by the contract of `new`, these bytes are readable and unchanged until the descriptor is released,
        // which happens only after this value was dropped.
        unsafe { std::slice::from_raw_parts(self.data.0.as_ptr(), self.len) }
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if !self.since.has_forked() {
            self.returns.queue.push(Return::Eager(self.data));
        } else if !self.since.is_inherited() {
            self.returns.queue.push(Return::Forked(self.data));
        }
    }
}

/// A message whose payload the peer has announced. The payload stays at the peer until it is fetched or refused.
///
/// The peer's send completes only then. Dropping this value refuses the payload; any thread may do that.
pub(crate) struct Rendezvous {
    desc: Option<Desc>,
    len: usize,
    returns: Arc<Returns>,
}

impl Rendezvous {
    /// # Safety
    /// As [`Lent::new`], for a message with `UCP_AM_RECV_ATTR_FLAG_RNDV`.
    pub(super) unsafe fn new(desc: NonNull<u8>, len: usize, returns: Arc<Returns>) -> Self {
        Self { desc: Some(Desc(desc)), len, returns }
    }

    /// Length that the peer announced, bytes. Nothing has been allocated for it.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether the payload was announced to this worker.
    pub(super) fn is_of(&self, returns: &Arc<Returns>) -> bool {
        Arc::ptr_eq(&self.returns, returns)
    }

    /// Takes the descriptor. The caller must return it to UCX.
    pub(super) fn into_desc(mut self) -> Desc {
        self.desc.take().expect("taken only here and in drop, each once")
    }
}

impl Drop for Rendezvous {
    fn drop(&mut self) {
        if let Some(desc) = self.desc.take() {
            self.returns.push_urgent(Return::Announced(desc));
        }
    }
}

impl std::fmt::Debug for Rendezvous {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Rendezvous({} bytes)", self.len)
    }
}

/// A connection request that waits at its worker.
pub(super) struct Ticket {
    pub(super) number: u64,
    pub(super) returns: Arc<Returns>,
}

impl Ticket {
    /// Lets the worker reject the request.
    pub(super) fn reject(self) {
        self.returns.push_urgent(Return::Request(self.number));
    }

    /// Whether the request belongs to this worker.
    pub(super) fn is_of(&self, returns: &Arc<Returns>) -> bool {
        Arc::ptr_eq(&self.returns, returns)
    }
}

/// A client that waits to be accepted. Dropping the request rejects it; any thread may do that.
#[derive(Debug)]
pub(crate) struct ConnRequest(pub(super) Option<Ticket>);

impl ConnRequest {
    pub(super) fn into_ticket(mut self) -> Ticket {
        self.0.take().expect("taken only here and in drop, each once")
    }
}

impl Drop for ConnRequest {
    fn drop(&mut self) {
        if let Some(ticket) = self.0.take() {
            ticket.reject();
        }
    }
}

impl std::fmt::Debug for Ticket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Ticket({})", self.number)
    }
}
