//! Runs a dispatcher inside tokio, and lets tasks of a dispatcher use tokio.
//!
//! Inside tokio, its reactor watches the poller's descriptor, and its timers replace the dispatcher's.
//! The dispatcher falls asleep in its usual way. Between two polls of the adapter's future it counts as asleep. A
//! thread that gives it work then writes to its event descriptor, which belongs to the same epoll set.

use std::{
    future::Future,
    io,
    os::fd::OwnedFd,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
};

use atomic_waker::AtomicWaker;
use tokio::{
    io::{Interest, unix::AsyncFd},
    runtime::Handle,
    time::{Instant, Sleep},
};

use crate::{
    Error, Result,
    driver::{core::Core, pace, run::Runner, sleep::Asleep},
    shared::{
        dispatcher,
        tasks::{self, LocalFuture},
    },
};

/// Boxes the future of a task. If this thread is inside a tokio runtime now, each poll of the task will be, too, so that
/// the task can use tokio's timers, sockets and `spawn`.
pub(crate) fn in_same_runtime(future: impl Future<Output = ()> + 'static) -> LocalFuture {
    let Ok(runtime) = Handle::try_current() else { return Box::pin(future) };
    Box::pin(async move {
        let mut future = pin!(future);
        std::future::poll_fn(|cx| {
            let _inside = runtime.enter();
            future.as_mut().poll(cx)
        })
        .await;
    })
}

/// How many quick turns to run in one poll before the runtime's other tasks get their turn. This also limits how often a
/// future is polled after tokio has told it to wait for its next turn.
const ROUNDS: usize = 64;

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

/// Ends the sleep when it is dropped, even if the adapter's future is dropped in the middle of a sleep.
struct Awake<'a>(&'a dispatcher::Shared);

impl Drop for Awake<'_> {
    fn drop(&mut self) {
        self.0.wake.wake_up();
    }
}

struct Adapter<'a> {
    local: &'a Runner,
    /// A duplicate of the poller's descriptor.
    fd: AsyncFd<OwnedFd>,
    /// Used only while the dispatcher is asleep.
    timer: Pin<Box<Sleep>>,
    asleep: Option<Asleep>,
    root: Arc<RootWaker>,
}

pub(crate) async fn run<F: Future>(local: &Runner, future: F) -> Result<F::Output> {
    let (shared, core) = local.parts();
    let fd = core.borrow().io.poller.duplicate().and_then(watch);
    let fd = fd.map_err(|e| Error::from_io("watching the dispatcher with tokio", &e))?;
    let _awake = Awake(shared);
    let root = RootWaker { woken: AtomicBool::new(true), task: AtomicWaker::new(), dispatcher: shared.id };
    let timer = Box::pin(tokio::time::sleep_until(Instant::now()));
    let mut adapter = Adapter { local, fd, timer, asleep: None, root: Arc::new(root) };
    let waker = Waker::from(adapter.root.clone());
    let mut future = pin!(future);
    std::future::poll_fn(|cx| adapter.poll(future.as_mut(), &waker, cx)).await
}

/// Registers a descriptor with tokio's reactor.
#[allow(deprecated, reason = "its successor requires a guarantee that an owned descriptor gives anyway")]
pub(super) fn watch(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, Interest::READABLE)
}

impl Adapter<'_> {
    fn poll<F: Future>(
        &mut self,
        mut future: Pin<&mut F>,
        waker: &Waker,
        cx: &mut Context<'_>,
    ) -> Poll<Result<F::Output>> {
        self.root.task.register(cx.waker());
        self.wake_up(cx)?;
        let began = pace::epoch();
        for _ in (0..ROUNDS).take_while(|_| pace::epoch() == began) {
            if self.root.woken.swap(false, Ordering::AcqRel) {
                let polled = self.local.guarded(|| future.as_mut().poll(&mut Context::from_waker(waker)));
                if let Poll::Ready(output) = polled {
                    // Run one more turn, so that the frames it has just sent leave.
                    self.local.guarded_turn();
                    return Poll::Ready(Ok(output));
                }
                self.local.guarded(|| Core::end_step(self.local.parts().1));
            }
            if self.local.guarded_turn() || self.root.woken.load(Ordering::Acquire) {
                continue;
            }
            self.fall_asleep();
            if self.asleep.is_some() {
                ready!(self.wait(cx))?;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn fall_asleep(&mut self) {
        let (_, core) = self.local.parts();
        let (root, local) = (&self.root, self.local);
        let woken = || root.woken.load(Ordering::SeqCst) || local.has_ready_tasks();
        self.asleep = core.borrow_mut().fall_asleep(&woken);
        if let Some(asleep) = &self.asleep {
            self.timer.as_mut().reset(Instant::now() + asleep.timeout);
        }
    }

    /// Waits until the descriptor is ready or the timer expires.
    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.fd.poll_read_ready(cx).is_pending() && self.timer.as_mut().poll(cx).is_pending() {
            return Poll::Pending;
        }
        Poll::Ready(self.wake_up(cx))
    }

    /// Wakes the dispatcher if it is asleep, for whatever reason.
    fn wake_up(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let Some(asleep) = self.asleep.take() else { return Ok(()) };
        if let Poll::Ready(ready) = self.fd.poll_read_ready(cx) {
            // Clear the readiness before taking the edges. An edge that arrives later sets it again.
            ready.map_err(|e| Error::from_io("tokio's reactor", &e))?.clear_ready();
        }
        let timed_out = self.timer.is_elapsed();
        let (_, core) = self.local.parts();
        self.local.guarded(|| core.borrow_mut().wake_up_elsewhere(&asleep, timed_out));
        Ok(())
    }
}
