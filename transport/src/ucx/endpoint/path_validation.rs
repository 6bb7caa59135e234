//! The first message of an endpoint, with which UCX learns the peer's endpoint.

use std::ptr::NonNull;

use ucx_sys as sys;

use super::{Slot, settling, stale};
use crate::{
    config::Lanes,
    error::Error,
    ucx::{
        ids::EndpointId,
        lanes::has_rdma_lane,
        op::NO_TOKEN,
        worker::{AM_ID, Worker},
    },
};

impl Worker {
    /// Sends a first message that has only a header. It makes each side's endpoint known to the other.
    ///
    /// Over shared memory, messages pass without that, and UCX would do it later, at the first rendezvous or keepalive.
    /// UCX 1.13 aborts if the endpoint is closed in the middle of it ("remote_id == ep->remote_ep_id"). So it is done
    /// here, and a close waits for its end.
    ///
    /// If the endpoint may have RC next to another lane, the message waits until connecting is over. It could otherwise reach the
    /// peer's dispatcher over that lane while UCX's own thread receives our wire-up reply over UD. Both look the same endpoint up for the
    /// first time. Unless UCX has its multi-threaded mode, one of the two messages is then dropped.
    ///
    /// # Errors
    /// As for [`Worker::send_copy`].
    pub(crate) fn prove(&mut self, id: EndpointId, header: &[u8]) -> Result<(), Error> {
        let place = {
            let table = self.core().endpoints.borrow();
            table.slot(id).map(NonNull::from).ok_or_else(stale)?
        };
        // SAFETY: slots live as long as the core.
        let slot = unsafe { place.as_ref() };
        slot.notice.take();
        let may_mix_lanes = self.context().scope.lanes() == Lanes::All && self.context().registry().is_some();
        if may_mix_lanes && slot.settling.get() > 0 && !slot.failed.get() {
            slot.held_proof.replace(Some(header.into()));
            return Ok(());
        }

        let before = slot.reply.replace(true);
        let sent = self.send_copy(id, header, [&[], &[]], NO_TOKEN);
        slot.reply.set(before);
        let _ = sent?;
        slot.introduced.set(true);
        self.settle(place);
        Ok(())
    }

    /// Sends the message that [`Self::prove`] has held back, unless the endpoint has been closed or has failed meanwhile.
    #[cold]
    pub(in crate::ucx) fn send_held_proof(&mut self, id: EndpointId) -> Result<(), Error> {
        let held =
            self.core().endpoints.borrow().slot(id).filter(|it| !it.failed.get()).and_then(|it| it.held_proof.take());
        held.map_or(Ok(()), |header| self.prove(id, &header))
    }

    /// Has the close of an endpoint over RDMA send `notice` without a header, unless [`Self::prove`] is called before.
    pub(crate) fn send_if_unproved(&self, id: EndpointId, notice: Box<[u8]>) {
        if let Some(slot) = self.core().endpoints.borrow().slot(id) {
            slot.notice.replace(notice);
        }
    }

    /// Sends a message without a header instead of a PROVE, if an endpoint that is being closed needs one or has a notice.
    pub(super) fn introduce(&self, place: NonNull<Slot>) {
        // SAFETY: slots live as long as the core.
        let (core, slot) = (self.core(), unsafe { place.as_ref() });
        if slot.introduced.get() || slot.failed.get() || slot.reply.get() {
            return;
        }
        let lanes = self.lanes(slot.ep.get());
        let (is_late, notice) = (meets_late(&lanes), slot.notice.borrow().as_ptr_range());
        let len = notice.end.addr() - notice.start.addr();
        if !is_late && (len == 0 || !has_rdma_lane(&lanes)) {
            return;
        }

        slot.introduced_late.set(is_late);
        let mut param = settling(place);
        param.op_attr_mask |= sys::UCP_OP_ATTR_FIELD_FLAGS;
        param.flags = sys::UCP_AM_SEND_FLAG_EAGER | if is_late { sys::UCP_AM_SEND_FLAG_REPLY } else { 0 };
        let nothing = NonNull::<u8>::dangling().as_ptr();
        // SAFETY: a live endpoint. The slot and its notice outlive the request, because the slot is not freed before its end.
        let request = unsafe {
            core.ucx.ucp_am_send_nbx(slot.ep.get(), AM_ID, nothing.cast(), 0, notice.start.cast(), len, &param)
        };
        slot.settling.set(slot.settling.get() + u32::from(sys::UCS_PTR_IS_PTR(request)));
        // If UCX refuses it, the endpoint has failed or will fail.
        self.settle(place);
    }
}

/// Whether UCX connects these lanes before it knows the peer's endpoint, and answers the peer's request from its own
/// thread. With an RC lane it knows the endpoint earlier, because connecting such a lane requires it.
fn meets_late(lanes: &str) -> bool {
    let over = |name: &str| lanes.split('+').any(|lane| lane.starts_with(name));
    (over("ud_") || over("dc_")) && !over("rc_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_datagram_lanes_connect_before_endpoints_are_known() {
        for lanes in ["ud_verbs/rxe0:1", "ud_mlx5/mlx5_0:1", "sysv+ud_verbs/rxe0:1", "dc_mlx5/mlx5_0:1"] {
            assert!(meets_late(lanes), "{lanes}");
        }
        // A device may have any name.
        for lanes in ["", "sysv", "tcp/ud_0", "posix+tcp/lo", "rc_verbs/rxe0:1+ud_verbs/rxe0:1"] {
            assert!(!meets_late(lanes), "{lanes}");
        }
    }
}
