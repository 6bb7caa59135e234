//! Destroys a worker, or abandons it if its memory is still in use.

use std::{
    mem,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use super::{Counters, Worker};

/// How long a worker that ends waits for peers that do not read, before it resets their sockets. With 50 and with 250 ms
/// it also hit peers that were only late, and UCX 1.13.1 with assertions aborted (`ucx-sys/bindings.md`).
const PATIENCE: Duration = Duration::from_secs(1);

/// Minimum time that a worker waits for its operations after resetting sockets. They end within microseconds.
const RESET_GRACE: Duration = Duration::from_millis(100);

/// How long dropping a worker waits for its operations.
const DROP_GRACE: Duration = Duration::from_millis(100);

/// Workers that could not be destroyed, because the application or UCX still used some of their memory.
static PARKED: AtomicU64 = AtomicU64::new(0);

/// How many workers of this process were abandoned with their memory, see [`Worker::shutdown`].
pub(crate) fn parked_workers() -> u64 {
    PARKED.load(Ordering::Relaxed)
}

impl Worker {
    /// Destroys the worker. Closes listeners and endpoints, and waits until `deadline` for operations and for messages
    /// that the application still holds. Drops events that were not taken. Returns whether all went well.
    ///
    /// The application may still hold memory that belongs to UCX, which must not be freed. In that case the worker is
    /// **parked** at the deadline: it is abandoned with its memory and descriptors for the life of the process, logged,
    /// and counted by [`parked_workers`]. Its endpoints are closed nevertheless.
    pub(crate) fn shutdown(mut self, deadline: Instant) -> bool {
        self.end(deadline)
    }

    /// Like [`Self::shutdown`], for a worker that no longer receives over shared memory. Endpoints that still wait to
    /// be connected after all sockets were reset will never be, so they are destroyed with the worker.
    pub(crate) fn shutdown_deaf(mut self, deadline: Instant) -> bool {
        self.deaf = true;
        self.end(deadline)
    }

    fn end(&mut self, mut deadline: Instant) -> bool {
        self.ended = true;
        let mut patience = Some(Instant::now() + PATIENCE);
        self.close_listeners();
        // Refuse the announcements that nobody took, while an endpoint to tell the sender still exists.
        while let Some(event) = self.poll_event() {
            drop(event);
        }
        self.progress();
        let open = self.core().endpoints.borrow().ids();
        open.into_iter().for_each(|ep| self.close(ep));
        loop {
            let worked = self.progress() > 0;
            let mut drained = false;
            while let Some(event) = self.poll_event() {
                drained = true;
                drop(event);
            }
            let left = Counters { dropped: 0, ..self.inflight() };
            if left == Counters::default() {
                break;
            }
            if !worked && !drained {
                let now = Instant::now();
                let waiting = self.core().closing.get();
                if waiting > 0 && patience.take_if(|until| now >= *until || now >= deadline).is_some() {
                    self.close_waiting_over_rc();
                    let grace = if self.reset_sockets() > 0 || !self.deaf { RESET_GRACE } else { Duration::ZERO };
                    deadline = deadline.max(now + grace);
                    continue;
                }
                if now >= deadline {
                    // These may never end, and only destroying the worker frees them.
                    let endpoints = if self.deaf { waiting } else { 0 };
                    if (Counters { sends: 0, fetches: 0, ..left }) == (Counters { endpoints, ..Counters::default() }) {
                        log!(warn, ?left, "ucx has not ended operations of endpoints that are closed");
                        break;
                    }
                    return self.park(left);
                }
                std::thread::sleep(Duration::from_micros(200));
            }
        }
        let core = self.core();
        core.returns.close();
        for desc in core.forked.take() {
            // SAFETY: lent by this worker, and its one owner is gone. Without another progress, UCX does not use it again.
            unsafe { core.ucx.ucp_am_data_release(core.handle, desc.0.as_ptr().cast()) };
        }
        for op in core.ops.borrow().in_use() {
            // SAFETY: UCX has no pointer to this field. It may still use the key, which is freed with the worker's pool.
            mem::forget(unsafe { (*op.as_ptr()).get.take() });
        }
        // SAFETY: no lent memory is left. The remaining endpoints were never connected, and their slots outlive this
        // call. Nobody signals the worker any more, and `ended` ensures that this happens only once.
        unsafe { core.ucx.ucp_worker_destroy(core.handle) };
        while let Some(event) = self.poll_event() {
            drop(event);
        }
        let abandoned = self.core().ops.borrow().in_use();
        for op in abandoned {
            // SAFETY: the worker that knew it has been destroyed, and its event, if there was one, was taken above.
            drop(unsafe { self.recycle(op) });
        }
        // SAFETY: leaked from a box in `new`; UCX, which had pointers to it, is done with it.
        drop(unsafe { Box::from_raw(self.core.as_ptr()) });
        true
    }

    #[cold]
    fn park(&mut self, left: Counters) -> bool {
        self.core().returns.close();
        PARKED.fetch_add(1, Ordering::Relaxed);
        log!(warn, ?left, "a ucx worker is abandoned, because some of its memory is still in use");
        false
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if !self.ended {
            self.end(Instant::now() + DROP_GRACE);
        }
    }
}
