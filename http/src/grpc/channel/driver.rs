//! Reads and writes a channel's connection, on whichever thread runs the dispatcher's loop.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use h2::client::Connection;
use ucrpc_transport::{
    __private::{Frames, Portable},
    Sender,
};

use super::{backlog::Backlog, liveness::Traffic};
use crate::http2::{Arrivals, Inflows, Intake, Io};

pub(super) struct Driver {
    pub(super) http2: Connection<Io>,
    pub(super) sender: Sender,
    /// Asks for [`Portable::read`].
    pub(super) waker: Waker,
    pub(super) arrivals: Arc<Arrivals>,
    pub(super) intake: Arc<Intake>,
    pub(super) backlog: Arc<Backlog>,
    pub(super) inflows: Arc<Inflows>,
    pub(super) traffic: Arc<Traffic>,
    pub(super) is_done: bool,
}

impl Portable for Driver {
    fn read(&mut self, frames: &mut Frames, cx: &mut Context<'_>) {
        if self.is_done {
            return;
        }
        self.arrivals.refill(frames);
        let waker = if self.sender.error().is_some() { cx.waker() } else { &self.waker };
        self.is_done = Pin::new(&mut self.http2).poll(&mut Context::from_waker(waker)).is_ready();
        self.inflows.sweep(self.intake.renew());
        self.backlog.advance();

        if self.is_done {
            cx.waker().wake_by_ref();
        } else if frames.left() > 0 && self.arrivals.is_empty() {
            // If h2 has left arrivals, it waits for something that wakes it.
            frames.later();
        }
    }

    /// Ready when the connection has ended. Its calls get the error.
    fn poll(&mut self, frames: &mut Frames, cx: &mut Context<'_>) -> Poll<()> {
        self.read(frames, cx);
        if self.is_done { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Only the handshake, and the calls that began before its end, wait for input without borrowing the loop.
    fn is_quiet(&self) -> bool {
        self.traffic.has_response()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.backlog.close();
    }
}
