//! Hands out the [places](crate::proto::validation_slots) for proofs, and wakes the handshakes that wait for one.

use std::{task::Poll, time::Instant};

use super::io::{Io, Timer};
use crate::{event::poller::Key, proto::validation_slots::Next, shared::command::Command};

impl Io {
    /// Runs `make_endpoint` if there is a place for a client that has proved the key. Otherwise its opening is polled when there is one.
    pub(crate) fn begin_proof<T>(&mut self, client: Key, make_endpoint: impl FnOnce(&mut Self) -> T) -> Poll<T> {
        let began = Instant::now();
        if !self.proofs.ask(client, began) {
            self.admit_next_proof();
            return Poll::Pending;
        }

        let made = make_endpoint(self);
        self.proofs.take(client, began.elapsed(), Instant::now());
        self.admit_next_proof();
        Poll::Ready(made)
    }

    /// A client needs no place any more, if it has ever asked for one.
    pub(crate) fn end_proof(&mut self, client: Key) {
        if self.proofs.leave(client) {
            self.admit_next_proof();
        }
    }

    pub(crate) fn admit_next_proof(&mut self) {
        if let Some(timer) = self.proofs_timer.take() {
            self.timers.cancel(timer);
        }

        match self.proofs.next(Instant::now()) {
            Next::Nobody => {}
            Next::Client(connection) => self.shared.command(Command::Handshake { connection }),
            Next::Expiry(at) => self.proofs_timer = Some(self.timers.insert(at, Timer::Proofs)),
        }
    }
}
