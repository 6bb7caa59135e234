//! Hands out the [places](crate::proto::validation_slots) for proofs, and wakes the handshakes that wait for one.

use std::{task::Poll, time::Instant};

use super::io::{Io, Timer};
use crate::{event::poller::Key, proto::validation_slots::Next, shared::command::Command};

impl Io {
    /// Runs `make_endpoint` if there is a place for a client that has proved the key. Otherwise its opening is polled when there is one.
    pub(crate) fn begin_validation<T>(&mut self, client: Key, make_endpoint: impl FnOnce(&mut Self) -> T) -> Poll<T> {
        let began = Instant::now();
        if !self.validations.ask(client, began) {
            self.admit_next_validation();
            return Poll::Pending;
        }

        let made = make_endpoint(self);
        self.validations.take(client, began.elapsed(), Instant::now());
        self.admit_next_validation();
        Poll::Ready(made)
    }

    /// A client needs no place any more, if it has ever asked for one.
    pub(crate) fn end_validation(&mut self, client: Key) {
        if self.validations.leave(client) {
            self.admit_next_validation();
        }
    }

    pub(crate) fn admit_next_validation(&mut self) {
        if let Some(timer) = self.validations_timer.take() {
            self.timers.cancel(timer);
        }

        match self.validations.next(Instant::now()) {
            Next::Nobody => {}
            Next::Client(connection) => self.shared.command(Command::Handshake { connection }),
            Next::Expiry(at) => self.validations_timer = Some(self.timers.insert(at, Timer::ValidationSlots)),
        }
    }
}
