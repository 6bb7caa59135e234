//! Results that workers have left for a connection. While they pile up, workers pause that connection's handlers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;
use ucrpc_transport::__private::Mutex;

/// Handlers pause at this many bytes. It is as much as a connection's send queue holds.
const LIMIT: usize = 16 << 20;

#[derive(Default)]
pub(in crate::server) struct ResultBacklog {
    bytes: AtomicUsize,
    /// A paused handler that resumes wakes the next one of its method. With one queue for all, a method that gets no worker
    /// would hold up the others.
    paused: Mutex<BTreeMap<usize, Arc<Notify>>>,
}

#[cfg(all(debug_assertions, not(test)))]
impl Drop for ResultBacklog {
    fn drop(&mut self) {
        let left = *self.bytes.get_mut();
        assert!(left == 0 || std::thread::panicking(), "results have left {left} bytes untaken");
    }
}

impl ResultBacklog {
    pub(in crate::server) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(in crate::server) fn remove(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        if before >= LIMIT && before - bytes < LIMIT {
            self.paused.lock().values().for_each(|queue| queue.notify_one());
        }
    }

    pub(in crate::server) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= LIMIT
    }

    /// Waits until a handler of the method with this index may run.
    pub(in crate::server) async fn room(&self, method: usize) {
        let queue = self.paused.lock().entry(method).or_default().clone();
        while self.is_full() {
            queue.notified().await;
        }
        queue.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::{LIMIT, ResultBacklog};

    #[test]
    fn a_method_that_gets_no_worker_holds_up_no_other() {
        let result_backlog = ResultBacklog::default();
        let mut handlers = [0, 1, 1].map(|method| Box::pin(result_backlog.room(method)));
        let mut resumes = |at: usize| handlers[at].as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();

        result_backlog.add(LIMIT + 1);
        assert_eq!([0, 1, 2].map(&mut resumes), [false; 3]);
        result_backlog.remove(1);
        assert!(!resumes(1));

        result_backlog.remove(1);
        assert_eq!([1, 2, 0].map(resumes), [true; 3]);
    }
}
