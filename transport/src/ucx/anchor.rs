//! Keeps the payloads of [direct reads](crate::proto::direct) for as long as the peer's card can read them.
//!
//! Neither a close nor a flush says when that ends: an idle queue pair answers reads until a later progress destroys it, and a full one
//! cannot be stopped at all. But UCX ends an endpoint's unanswered rendezvous only after it has destroyed all of its queue pairs
//! (`ucp_ep_discard_lanes_callback`). So a sender starts one rendezvous that the peer never fetches, which is called its *anchor*.

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use super::readable::Exposed;

/// The payloads that lack their receipts, with the numbers of their frames. The connection and the anchor's operation each have a clone,
/// so the payloads outlive both, however the connection ends.
#[derive(Clone, Default)]
pub(crate) struct Anchor(Rc<RefCell<VecDeque<(u32, Exposed)>>>);

impl Anchor {
    #[inline]
    pub(crate) fn keep(&self, seq: u32, payload: Exposed) {
        self.0.borrow_mut().push_back((seq, payload));
    }

    /// Takes the payload whose receipt has arrived.
    #[inline]
    pub(crate) fn release(&self, seq: u32) -> Option<Exposed> {
        let mut payloads = self.0.borrow_mut();
        // Most reads end in their order.
        if payloads.front()?.0 == seq {
            return payloads.pop_front().map(|(_, payload)| payload);
        }

        let at = payloads.iter().position(|(number, _)| *number == seq)?;
        payloads.remove(at).map(|(_, payload)| payload)
    }

    /// How many payloads the operation's clone keeps although their connection has ended.
    pub(super) fn orphans(&self) -> usize {
        if Rc::strong_count(&self.0) == 1 { self.0.borrow().len() } else { 0 }
    }
}
