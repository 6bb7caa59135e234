//! A task of tokio that runs a lending dispatcher's loop, and waits for its input in tokio's reactor.
//!
//! The host borrows the loop as a caller does, so it may move between workers: it runs only the transports and the
//! [portable](crate::Portable) protocols. While there is a host, input does not wake the dispatcher's thread. The thread still runs
//! tasks and commands. It also takes the loop back at the end of the lease and for its timers, so a blocked runtime only delays input.

use std::{
    future::{poll_fn, ready},
    sync::{Arc, atomic::Ordering::Relaxed, mpsc},
    task::{Context, Poll},
    time::Duration,
};

use crate::{
    Error, ErrorKind, Result,
    driver::{
        borrow,
        current::on_own_thread,
        lend::{Hosted, Lent},
        tokio::{Input, spend_budget},
    },
    queue::handover::{Handover, Signals},
    shared::{command::Command, dispatcher},
};

struct Host {
    dispatcher: Arc<dispatcher::Shared>,
    handover: Arc<Handover<Box<Lent>>>,
    input: Input,
    /// How long it may spin without yielding.
    spin: Option<Duration>,
    /// Input may have come since its last run of the loop, or that run has left work.
    must_run: bool,
}

/// See [`crate::Dispatcher::host`].
pub(crate) fn host(
    dispatcher: Arc<dispatcher::Shared>,
    spin: Option<Duration>,
) -> Result<impl Future<Output = ()> + Send> {
    let lends = borrow::handover(&dispatcher).cloned();
    let handover = lends.ok_or_else(|| Error::new(ErrorKind::Invalid, "the dispatcher does not lend its loop"))?;
    let ((tell, hear), id) = (mpsc::channel(), dispatcher.id);
    dispatcher.command(Command::Spawn(Box::new(move || {
        _ = on_own_thread(id, (), |core, ()| tell.send(core.io.poller.duplicate()));
        Box::pin(ready(()))
    })));
    let poller = hear.recv().map_err(|_| Error::new(ErrorKind::Stopped, "the dispatcher has stopped"))?;
    let input = poller.and_then(Input::new).map_err(|e| Error::from_io("watching the dispatcher with tokio", &e))?;
    let mut host = Host { dispatcher, handover, input, spin, must_run: true };
    Ok(poll_fn(move |cx| host.poll(cx)))
}

impl Host {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Clear the readiness before taking the edges. An edge that arrives later sets it again.
        let Some(has_input) = self.input.take_readiness(cx) else { return Poll::Ready(()) };
        self.must_run |= has_input;
        if !self.must_run
            && borrow::may_run(&self.dispatcher)
            && self.handover.visit_armed(|lent| lent.write_batch()) == Some(true)
        {
            return Poll::Pending;
        }

        // This comes before the attempt, because the thread may fall asleep right after that has failed.
        let (handover, waiting) = (&self.handover, &self.handover.signals().waiting_host);
        waiting.register(cx.waker());
        if !borrow::may_run(&self.dispatcher) {
            return Poll::Pending;
        }

        handover.borrow();
        let hosted = handover.visit(|lent, _| {
            let hosted = lent.run_for_host(handover, cx.waker(), self.spin);
            if hosted == Hosted::Waits {
                // The waker is taken back while the thread cannot have the loop.
                waiting.take();
            }
            hosted
        });

        self.must_run = hosted != Some(Hosted::Waits);
        if hosted == Some(Hosted::Spins) {
            self.input.ignore();
            // After a request, its handler, its answer and this task run in a row. tokio wakes another worker for a longer row.
            spend_budget();
        } else {
            self.input.attend(cx);
        }
        Poll::Pending
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let signals = self.handover.signals();
        signals.host_has_left.store(true, Relaxed);
        signals.recall();
    }
}
