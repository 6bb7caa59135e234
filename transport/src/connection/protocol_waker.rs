//! Lets callers borrow the loop for a [`Portable`](super::Portable) protocol whose calls are futures of another library, such as h2.
//!
//! Such a library has one object that reads and writes the connection, and its calls wake that object when they have something to send.
//! With a [`ProtocolWaker`] in place of a task's, whoever runs the loop polls the object, so a call need not cross threads.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker},
};

use super::Sender;
use crate::{
    driver::{
        borrow::{self, LoopHandover, Waiting},
        current,
    },
    lock::Mutex,
    shared::connection::Shared,
};

thread_local! {
    /// The address of the waker whose wake-ups this thread postpones, or 0, and whether it has postponed one.
    static POSTPONED: Cell<(usize, bool)> = const { Cell::new((0, false)) };
}

/// A waker that asks for [`Portable::read`](super::Portable::read), from any thread. It does not keep the connection open, and does
/// nothing once that has ended. The end wakes the protocol's task, whose waker has to take over.
#[expect(missing_debug_implementations, reason = "only for ucrpc's own crates")]
pub struct ProtocolWaker {
    shared: Weak<Shared>,
    lender: Option<Arc<LoopHandover>>,
}

impl ProtocolWaker {
    /// Makes the waker for the protocol that reads the connection of `sender`.
    pub fn new(sender: &Sender) -> Arc<Self> {
        Arc::new(Self { shared: Arc::downgrade(sender.shared()), lender: sender.lender().cloned() })
    }

    /// Awaits `future`, which the protocol wakes, and borrows the loop meanwhile. `future` is never polled inside the loop.
    pub async fn wait<F: Future>(&self, mut future: Pin<&mut F>) -> F::Output {
        let Some(handover) = &self.lender else { return future.await };
        let signal = Arc::new(Signal(Mutex::new(SignalState { is_woken: true, task: None })));
        let (waker, mut waiting) = (Waker::from(signal.clone()), None::<Waiting>);
        poll_fn(|cx| {
            let Some(shared) = self.shared.upgrade() else {
                waiting = None;
                return future.as_mut().poll(cx);
            };
            loop {
                if let Some(waiting) = &mut waiting {
                    waiting.poll(handover, &shared, cx, &|| signal.is_pending_in_loop());
                }
                if !signal.take(cx.waker()) {
                    return Poll::Pending;
                }

                // Each wake-up ends a wait, although the future may need more input.
                waiting = None;
                let postponing = Postponing::begin(self);
                let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
                let has_sent = postponing.end();

                let waits = polled.is_pending() && !signal.is_woken();
                if waits && !handover.is_borrowed() {
                    borrow::ask_for(handover, &shared.dispatcher);
                }
                if has_sent {
                    current::read_now(&shared, handover);
                }
                if !waits {
                    return polled;
                }
                waiting.insert(Waiting::default()).begin_for_stream(has_sent);
            }
        })
        .await
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn read_again(&self) {
        self.shared.upgrade().inspect(|shared| current::read_again(shared, self.lender.as_ref()));
    }
}

impl Wake for ProtocolWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if POSTPONED.get().0 == self.address() { POSTPONED.set((self.address(), true)) } else { self.read_again() }
    }
}

/// Postpones this thread's wake-ups of a protocol. The library holds its lock when it wakes, so the protocol cannot run right then.
struct Postponing<'a> {
    waker: &'a ProtocolWaker,
    outer: (usize, bool),
}

impl<'a> Postponing<'a> {
    fn begin(waker: &'a ProtocolWaker) -> Self {
        Self { waker, outer: POSTPONED.replace((waker.address(), false)) }
    }

    /// Returns true if the protocol was woken. The caller then has to let it read.
    fn end(self) -> bool {
        POSTPONED.replace((0, false)).1
    }
}

impl Drop for Postponing<'_> {
    /// After a panic, the wake-up is still due: the library wakes only once for all of its calls.
    fn drop(&mut self) {
        if POSTPONED.replace(self.outer).1 {
            self.waker.read_again();
        }
    }
}

/// The waker of an awaited future. It tells a caller that runs the loop when to stop.
struct Signal(Mutex<SignalState>);

struct SignalState {
    is_woken: bool,
    task: Option<Waker>,
}

impl Signal {
    /// Returns true if the future was woken since the last call. The next wake-up goes to `task`.
    fn take(&self, task: &Waker) -> bool {
        let mut state = self.0.lock();
        state.task.get_or_insert_with(|| task.clone()).clone_from(task);
        std::mem::take(&mut state.is_woken)
    }

    fn is_woken(&self) -> bool {
        self.0.lock().is_woken
    }

    /// Returns true if the future was not woken. It also removes the task's waker, because that task is running.
    fn is_pending_in_loop(&self) -> bool {
        let mut state = self.0.lock();
        state.task = None;
        !state.is_woken
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.0.lock();
        state.is_woken = true;
        let task = state.task.take();
        drop(state);
        task.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        panic::{AssertUnwindSafe, catch_unwind},
        pin::pin,
        sync::mpsc,
        thread::{self, ThreadId},
        time::{Duration, Instant},
    };

    use super::*;
    use crate::{
        ConnectionConfig, Dispatcher, DispatcherConfig, ListenConfig, WaitPolicy,
        connection::{Frames, Portable},
        park_on,
    };

    const LIMIT: Duration = Duration::from_secs(120);

    /// A library with one call at a time. It notes the threads that have sent the request and read the answer.
    #[derive(Default)]
    struct Call {
        is_due: bool,
        caller: Option<Waker>,
        threads: Vec<ThreadId>,
    }

    struct Library(Arc<Mutex<Call>>, Sender);

    impl Portable for Library {
        fn read(&mut self, frames: &mut Frames, _: &mut Context<'_>) {
            let mut call = self.0.lock();
            if std::mem::take(&mut call.is_due) {
                call.threads.push(thread::current().id());
                self.1.send_deferred(&b"request"[..]).expect("room");
            }
            if frames.pop().is_some() {
                call.threads.push(thread::current().id());
                call.caller.take().into_iter().for_each(Waker::wake);
            }
        }

        fn poll(&mut self, frames: &mut Frames, cx: &mut Context<'_>) -> Poll<()> {
            self.read(frames, cx);
            Poll::Pending
        }

        fn is_quiet(&self) -> bool {
            false
        }
    }

    /// Lets `test` use a [`Library`] whose peer echoes.
    fn with_library(test: impl FnOnce(&Mutex<Call>, &Arc<ProtocolWaker>)) {
        let config = DispatcherConfig::default().ucx(false);
        let far = Dispatcher::spawn(config.clone()).expect("a dispatcher");
        let wait = WaitPolicy::Adaptive { spin: Duration::from_millis(20) };
        let near = Dispatcher::spawn(DispatcherConfig { lends: true, wait, ..config }).expect("a dispatcher");
        let mut listener = far.listen("tcp://127.0.0.1:0", ListenConfig::default()).expect("a port");
        let dialled = near.connect(listener.local_address(), ConnectionConfig::default());
        far.spawn_task(async move || {
            let mut server = listener.accept().await.expect("a client");
            while let Ok(frame) = server.recv().await {
                _ = server.send(frame).await;
            }
        });

        let ((sender, receiver), call) = (dialled.blocking().expect("connected").split(), Arc::default());
        let (waker, library) = (ProtocolWaker::new(&sender), Library(Arc::clone(&call), sender));
        let (tell, hear) = mpsc::channel();
        near.spawn_task(async move || {
            let serving = receiver.serve_portable(library);
            tell.send(()).expect("the test waits");
            serving.await;
        });
        hear.recv().expect("the task runs");
        test(&call, &waker);
        assert_eq!(near.stats().wake_detector_hits, 0);
        [near, far].iter().for_each(Dispatcher::shutdown);
    }

    /// Makes a call, and returns the threads that have sent its request and read its answer.
    fn make_call(call: &Mutex<Call>, protocol: &Arc<ProtocolWaker>) -> Vec<ThreadId> {
        let mut is_first = true;
        park_on(protocol.wait(pin!(poll_fn(|cx| {
            let mut call = call.lock();
            if std::mem::take(&mut is_first) {
                call.is_due = true;
                protocol.wake_by_ref();
            }
            call.caller = Some(cx.waker().clone());
            if call.threads.len() == 2 { Poll::Ready(std::mem::take(&mut call.threads)) } else { Poll::Pending }
        }))))
    }

    #[test]
    fn a_caller_runs_the_protocol_for_its_request_and_its_answer() {
        with_library(|call, protocol| {
            let begun = Instant::now();
            // The thread lends its loop only while it sleeps.
            while make_call(call, protocol) != [thread::current().id(); 2] {
                assert!(begun.elapsed() < LIMIT, "the loop is never borrowed");
                thread::sleep(Duration::from_micros(200));
            }
        });
    }

    #[test]
    fn a_wake_up_outlives_the_panic_of_the_future_that_has_caused_it() {
        with_library(|call, protocol| {
            // After this call, only a wake-up makes the protocol read.
            make_call(call, protocol);
            let panics = pin!(async {
                call.lock().is_due = true;
                protocol.wake_by_ref();
                panic!("as asked");
            });
            assert!(catch_unwind(AssertUnwindSafe(|| park_on(protocol.wait(panics)))).is_err());

            let begun = Instant::now();
            while call.lock().threads.len() < 2 {
                assert!(begun.elapsed() < LIMIT, "the request is never sent");
                thread::sleep(Duration::from_millis(1));
            }
        });
    }
}
