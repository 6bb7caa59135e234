//! Makes the loss of a side connection over TCP cost only time.
//!
//! A sender keeps its frames until the peer sends a receipt. If a side connection breaks, the peer says how many frames it has taken,
//! and reads no more there. The others then take the main connection, which is there for as long as they matter.
//!
//! Calls need no numbers there. Another flow would spare the small calls a short wait, but there may be none left.

use std::time::{Duration, Instant};

use ucrpc_transport::__private::flows::WINDOW;
use ucrpc_transport::{Frame, SendError, Transport};

use super::{Role, Sides, State};
use crate::Status;
use crate::side::connection::Side;
use crate::wire::PRPC_MAGIC;

/// A receipt waits this long for further frames. The sender's application may be waiting for their memory.
const RECEIPT_DELAY: Duration = Duration::from_millis(2);

impl State {
    /// Returns true if kept frames hold a [`WINDOW`] of memory beyond that of the send queues.
    pub(super) fn keeps_too_much(&self) -> bool {
        let kept: u64 = self.sides.iter().map(Side::kept).sum();
        kept >= WINDOW && kept >= WINDOW + self.sides.iter().map(|side| side.connection.queued().1).sum::<u64>()
    }

    /// Makes room for a response on the side connection at this index, by giving up frames that the client's host has long had.
    ///
    /// Responses cannot wait for receipts. While many of them wait, the server reads no requests, and the receipts lie behind those.
    pub(super) fn make_room(&mut self, at: usize, released: &mut Vec<Frame>) {
        if self.keeps_too_much() {
            let share = WINDOW / self.sides.len() as u64;
            self.sides[at].keep_only(share, released);
        }
    }
}

impl Sides {
    /// Over shared memory and RDMA, a side connection has no path of its own that could be lost.
    pub(super) fn can_repeat(&self) -> bool {
        self.main.transport() == Some(&Transport::Tcp)
    }

    /// Plans the receipts for frames that have arrived. If the reader is about to handle a request, its receipt leaves ahead of the
    /// response, so that the caller gets a loan back without a copy.
    pub(super) fn plan_receipts(&self, state: &mut State, next: Option<&Frame>) {
        if !state.sides.iter().any(Side::owes_receipt) {
            return;
        }

        let is_request =
            matches!(self.role, Role::Server(_)) && next.is_some_and(|it| it.head.starts_with(&PRPC_MAGIC));
        if !(is_request && self.send_receipts(state)) && state.receipts_at.is_none() {
            state.receipts_at = Some(Instant::now() + RECEIPT_DELAY);
            self.wake_task();
        }
    }

    /// Returns false if the main connection has no capacity for them.
    fn send_receipts(&self, state: &mut State) -> bool {
        for side in state.sides.iter_mut().filter(|side| side.owes_receipt()) {
            if matches!(self.main.send_deferred(side.receipt().to_frame()), Err(SendError::Full(_))) {
                return false;
            }
            side.on_receipt_sent();
            state.traffic.expect_frame();
        }
        state.receipts_at = None;
        true
    }

    /// Sends the receipts that are due, and the frames that broken side connections have lost. Returns false if the main connection
    /// has no capacity for them.
    pub(super) fn send_repeats(&self, state: &mut State, now: Instant, released: &mut Vec<Frame>) -> bool {
        (state.receipts_at.is_none_or(|at| now < at) || self.send_receipts(state))
            && state.sides.iter_mut().all(|side| side.repeat(&self.main, released))
    }

    /// Adds to the error of the main connection what a side connection has to do with it.
    pub(crate) fn explain(&self, status: Status) -> Status {
        let locked = self.state.lock();
        let Some(state) = locked.as_ref() else { return status };
        let cause = if state.has_lost_frames {
            "a side connection broke, and lost frames that could not be sent again"
        } else if self.can_repeat() && state.sides.iter().any(Side::may_have_lost_frames) {
            "a side connection ended before, and may have lost frames that could not be sent again"
        } else {
            return status;
        };

        let text = format!("{}: {cause} (that needs tcp, and a release after 0.1.5 at both ends)", status.message());
        Status::new(status.code(), text).with_origin(status.origin())
    }
}
