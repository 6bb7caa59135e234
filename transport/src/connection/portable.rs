//! Protocols that may read on whichever thread runs their dispatcher's loop.

use std::{
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll},
};

use super::receiver::{Frames, Receiver, Serving};
use crate::shared::inbox::Protocol;

/// Reads a connection without a task. A caller may run it while it has borrowed the loop: see [`Receiver::serve_portable`].
pub trait Portable: Send + 'static {
    /// Takes the frames that have arrived, on any thread. It may send. `cx` wakes [`Self::poll`].
    fn read(&mut self, frames: &mut Frames, cx: &mut Context<'_>);

    /// Says that frames wait, and that the turn has run out of time before [`Self::read`].
    fn postponed(&mut self, _frames: &Frames) {}

    /// Handles timers, waiting for room and the connection's end, always on the dispatcher's thread.
    fn poll(&mut self, frames: &mut Frames, cx: &mut Context<'_>) -> Poll<()>;

    /// Returns true if input is urgent only while a caller waits for it. It is asked after each of the other two.
    fn is_quiet(&self) -> bool;
}

impl Receiver {
    /// Gives the connection to `protocol`. Call this on the dispatcher's own thread, and poll the future there in a task.
    #[doc(hidden)]
    pub fn serve_portable(self, protocol: impl Portable) -> Serving {
        self.serve(|frames| {
            frames.inbox.is_portable.set(true);
            Adapter { protocol, frames, is_counted: false }
        })
    }
}

struct Adapter<P> {
    protocol: P,
    frames: Frames,
    /// The connection counts as quiet.
    is_counted: bool,
}

impl<P> Adapter<P> {
    #[inline]
    fn count(&mut self, is_quiet: bool) {
        if std::mem::replace(&mut self.is_counted, is_quiet) != is_quiet {
            let count = &self.frames.inbox.shared.dispatcher.quiet_connections;
            _ = if is_quiet { count.fetch_add(1, Relaxed) } else { count.fetch_sub(1, Relaxed) };
        }
    }
}

impl<P: Portable> Protocol for Adapter<P> {
    fn read(&mut self, cx: &mut Context<'_>) {
        self.protocol.read(&mut self.frames, cx);
        self.count(self.protocol.is_quiet());
    }

    fn postponed(&mut self) {
        self.protocol.postponed(&self.frames);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let polled = self.protocol.poll(&mut self.frames, cx);
        self.count(self.protocol.is_quiet());
        polled
    }
}

impl<P> Drop for Adapter<P> {
    fn drop(&mut self) {
        self.count(false);
    }
}
