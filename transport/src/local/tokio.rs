//! Runs a dispatcher inside tokio, as any other event loop would: tokio's reactor watches the descriptor, and one of its timers
//! measures the timeout.

use std::{
    future::Future,
    os::fd::OwnedFd,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use atomic_waker::AtomicWaker;
use tokio::{
    io::unix::AsyncFd,
    time::{Instant, Sleep},
};

use super::LocalDispatcher;
use crate::{
    Error, Result,
    driver::tokio::watch,
    shared::tasks,
    turn::{TurnBudget, with_budget},
};

/// How many quick turns to run in one poll before the runtime's other tasks get their turn. This also limits how often a
/// future is polled after tokio has told it to wait for its next turn.
const ROUNDS: usize = 64;

impl LocalDispatcher {
    /// Runs the dispatcher inside tokio, on a `LocalSet` or a current-thread runtime, until `future` is ready. tokio
    /// watches the dispatcher's descriptor, so both share one thread. The dispatcher always waits as with
    /// [`WaitPolicy::Event`](crate::WaitPolicy::Event).
    ///
    /// # Errors
    /// If tokio cannot watch the dispatcher's descriptor.
    ///
    /// # Panics
    /// Outside a tokio runtime with I/O and time enabled.
    ///
    /// # Cancel safety
    /// Dropping the future pauses the dispatcher. It can be run again.
    pub async fn run_on_tokio<F: Future>(&self, future: F) -> Result<F::Output> {
        let fd = watch(self.descriptor()?).map_err(|e| Error::from_io("watching the dispatcher with tokio", &e))?;
        let dispatcher = self.handle().shared.id;
        let root = RootWaker { woken: AtomicBool::new(true), task: AtomicWaker::new(), dispatcher };
        let timer = Box::pin(tokio::time::sleep_until(Instant::now()));
        let mut adapter = Adapter { local: self, fd, timer, root: Arc::new(root) };
        self.embedded.set_sleeps_at_once(true);
        let waker = Waker::from(adapter.root.clone());
        let mut future = pin!(future);
        std::future::poll_fn(|cx| adapter.poll(future.as_mut(), &waker, cx)).await
    }
}

/// The waker of the future that the adapter runs. While the dispatcher runs on this thread, the adapter checks the flag
/// itself.
struct RootWaker {
    woken: AtomicBool,
    task: AtomicWaker,
    dispatcher: u64,
}

impl Wake for RootWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::SeqCst);
        if !tasks::is_current(self.dispatcher) {
            self.task.wake();
        }
    }
}

struct Adapter<'a> {
    local: &'a LocalDispatcher,
    fd: AsyncFd<OwnedFd>,
    /// Used only while the dispatcher is asleep.
    timer: Pin<Box<Sleep>>,
    root: Arc<RootWaker>,
}

impl Adapter<'_> {
    fn poll<F: Future>(
        &mut self,
        mut future: Pin<&mut F>,
        waker: &Waker,
        cx: &mut Context<'_>,
    ) -> Poll<Result<F::Output>> {
        self.root.task.register(cx.waker());
        self.clear_readiness(cx)?;
        let began = with_budget(TurnBudget::epoch);
        for _ in (0..ROUNDS).take_while(|_| with_budget(TurnBudget::epoch) == began) {
            if self.root.woken.swap(false, Ordering::AcqRel) {
                let polled = self.local.enter(|| future.as_mut().poll(&mut Context::from_waker(waker)));
                if let Poll::Ready(output) = polled {
                    // Run one more turn, so that the frames it has just sent leave.
                    self.local.turn();
                    return Poll::Ready(Ok(output));
                }
            }
            if self.local.turn() || self.root.woken.load(Ordering::Acquire) {
                continue;
            }
            let timeout = self.local.timeout();
            if timeout.is_zero() {
                continue;
            }
            self.timer.as_mut().reset(Instant::now() + timeout);
            if self.fd.poll_read_ready(cx).is_pending() && self.timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            self.clear_readiness(cx)?;
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// tokio's reactor is edge-triggered. So its readiness is cleared only before a turn that ends a sleep, because that turn takes
    /// all edges. An edge that arrives later sets it again.
    fn clear_readiness(&self, cx: &mut Context<'_>) -> Result<()> {
        if self.local.embedded.is_asleep()
            && let Poll::Ready(ready) = self.fd.poll_read_ready(cx)
        {
            ready.map_err(|e| Error::from_io("tokio's reactor", &e))?.clear_ready();
        }
        Ok(())
    }
}

impl Drop for Adapter<'_> {
    fn drop(&mut self) {
        self.local.embedded.set_sleeps_at_once(false);
    }
}

#[cfg(test)]
mod tests {
    use crate::{ConnectionConfig, DispatcherConfig, ListenConfig, LocalDispatcher};

    #[test]
    fn sockets_are_read_only_after_an_edge() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
        let mut listener = local.handle().listen("tcp://127.0.0.1:0", ListenConfig::default()).unwrap();
        let exchange = async {
            let client = local.handle().connect(listener.local_address(), ConnectionConfig::default()).await.unwrap();
            let mut server = listener.accept().await.unwrap();
            for _ in 0..10 {
                client.send(&b"ping"[..]).await.unwrap();
                server.recv().await.unwrap();
            }
            assert!(local.runner().parts().1.borrow().io.hot.is_empty());
        };

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(local.run_on_tokio(exchange)).unwrap();
    }
}
