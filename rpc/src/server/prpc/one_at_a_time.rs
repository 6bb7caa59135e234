//! Keeps the handlers of one connection from occupying all workers of the runtime that hosts the server.
//!
//! They are polled one at a time, under the connection's lock. A task that blocked on that lock would hold its worker, so tasks
//! queue up here first. At most one of them then competes with the session, and neither waits for more than one turn of the other.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use ucrpc_transport::__private::{Mutex, MutexGuard};

#[derive(Default)]
pub(super) struct OneAtATime {
    tasks: tokio::sync::Mutex<()>,
    /// The session holds this while it waits for the connection's lock. That lock is not fair, and an overloaded connection always
    /// has another task. The session would read no requests then, and so refuse none.
    turnstile: Mutex<()>,
}

impl OneAtATime {
    /// Runs a task, whose `poll` takes the connection's lock.
    pub(super) async fn run(self: Arc<Self>, mut poll: impl FnMut(&mut Context<'_>) -> Poll<()>) {
        loop {
            let mut turn = Some(self.tasks.lock().await);
            let step = poll_fn(|cx| {
                // The second poll comes from a wake-up of the task, which needs another turn.
                let Some(_turn) = turn.take() else { return Poll::Ready(false) };
                drop(self.turnstile.lock());
                poll(cx).map(|()| true)
            });
            if step.await {
                return;
            }
        }
    }

    /// Takes the connection's lock ahead of the tasks that wait.
    pub(super) fn lock_first<'a, T>(&self, connection: &'a Mutex<T>) -> MutexGuard<'a, T> {
        let _closed = self.turnstile.lock();
        connection.lock()
    }
}
