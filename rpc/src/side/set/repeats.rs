//! Makes the loss of a side connection over TCP cost only time.
//!
//! A sender keeps its frames until the peer sends a receipt. If a side connection breaks, the peer says how many frames it has taken,
//! and reads no more there. The others then take the main connection, which is there for as long as they matter.
//!
//! A kept frame holds memory that the application may be waiting for. So it is replaced with a copy if its receipt is overdue.
//!
//! Calls need no numbers there. Another flow would spare the small calls a short wait, but there may be none left.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ucrpc_transport::__private::flows::{WINDOW, side::Message};
use ucrpc_transport::{Frame, SendError, Sender, Transport};

use super::{Role, Sides, State};
use crate::Status;
use crate::side::control::Control;
use crate::side::kept::KeptFrame;
use crate::wire::PRPC_MAGIC;

/// The receipt for a stream's frame waits this long for further frames. The sender's application may be waiting for their memory.
const RECEIPT_DELAY: Duration = Duration::from_millis(2);

impl State {
    pub(super) fn kept(&self) -> u64 {
        self.sides.iter().map(|side| side.proto.kept()).sum()
    }

    /// Returns true if kept frames hold a [`WINDOW`] of memory beyond that of the send queues.
    pub(super) fn keeps_too_much(&self) -> bool {
        let kept = self.kept();
        kept >= WINDOW && kept >= WINDOW + self.sides.iter().map(|side| side.connection.queued().1).sum::<u64>()
    }
}

impl Sides {
    /// Over shared memory and RDMA, a side connection has no path of its own that could be lost.
    pub(super) fn can_repeat(&self) -> bool {
        self.main.transport() == Some(&Transport::Tcp)
    }

    /// Returns true if frames wait for the peer's receipts.
    pub(crate) fn keeps_frames(&self) -> bool {
        self.state.lock().as_ref().is_some_and(|state| state.kept() > 0)
    }

    /// Handles a frame of the main connection early if it is a receipt. Handling it again in its place has no effect.
    pub(crate) fn peek(&self, frame: &Frame) {
        if let Some(receipt @ Control::Side(_, Message::Receipt { .. })) = Control::of_frame(frame) {
            self.handle(receipt, Bytes::new());
        }
    }

    /// The server cannot read as far as the next receipt. Until it does, its kept frames are copies, and responses take the main
    /// connection.
    pub(crate) fn on_receipts_stuck(&self) {
        let mut released = Vec::new();
        if let Some(state) = self.state.lock().as_mut() {
            state.are_receipts_stuck = true;
            state.sides.iter_mut().for_each(|side| side.copy_kept(&mut released));
        }
    }

    /// Plans the receipts for frames that have arrived. That of a request or a response leaves before the frame is handled, so the
    /// peer has its memory back when it hears from this side again.
    pub(super) fn plan_receipts(&self, state: &mut State, next: Option<&Frame>) {
        if !state.sides.iter().any(|side| side.proto.receipt().is_some()) {
            return;
        }

        let is_call = next.is_some_and(|it| it.head.starts_with(&PRPC_MAGIC));
        if !(is_call && self.send_receipts(state)) && state.receipts_at.is_none() {
            state.receipts_at = Some(Instant::now() + RECEIPT_DELAY);
            self.wake_task();
        }
    }

    /// Returns false if the main connection has no capacity for them.
    fn send_receipts(&self, state: &mut State) -> bool {
        for side in &mut state.sides {
            let Some(receipt) = side.proto.receipt() else { continue };
            // A server's receipt leaves together with the response. A client's must not be passed by a request on the side connection.
            let send = if matches!(self.role, Role::Server(_)) { Sender::send_deferred } else { Sender::try_send };
            if matches!(send(&self.main, Control::Side(side.proto.number, receipt).to_frame()), Err(SendError::Full(_)))
            {
                return false;
            }
            side.proto.on_receipt_sent();
            state.traffic.expect_frame();
        }
        state.receipts_at = None;
        true
    }

    /// Sends the receipts that are due, and the frames that broken side connections have lost. Returns false if the main connection
    /// has no capacity for them.
    pub(super) fn send_repeats(&self, state: &mut State, now: Instant, released: &mut Vec<KeptFrame>) -> bool {
        (state.receipts_at.is_none_or(|at| now < at) || self.send_receipts(state))
            && state.sides.iter_mut().all(|side| side.repeat(&self.main, released))
    }

    /// Adds to the error of the main connection what a side connection has to do with it.
    pub(crate) fn explain(&self, status: Status) -> Status {
        let locked = self.state.lock();
        let Some(state) = locked.as_ref() else { return status };
        let cause = if state.has_lost_frames {
            "a side connection broke, and lost frames that could not be sent again"
        } else if self.can_repeat() && state.sides.iter().any(|side| side.proto.may_have_lost_frames()) {
            "a side connection ended before, and may have lost frames that could not be sent again"
        } else {
            return status;
        };

        let text = format!("{}: {cause} (only tcp can send them again)", status.message());
        Status::new(status.code(), text).with_origin(status.origin())
    }
}
