//! Frees the endpoint that a client's UCX has made for a server whose Accept the client has never acted on.
//!
//! The server makes its endpoint first. Over RDMA, the client's UCX answers with a *stray* endpoint, which has queue pairs, and which we can
//! only close after asking for an endpoint to the server's address. A client lacks that address if the socket has broken, or if it has given
//! up before the Accept. So a server that closes an endpoint without having heard from the client sends a notice through it, with its
//! address and the endpoint's number. The notice has no header.

use super::terms::ucx_info;
use crate::{
    link::{io::Io, ucx::pairing::Paired},
    proto::hello::{self, Decoded, Message, Response},
    ucx::{Worker, WorkerId, usable_address},
};

/// Prepares the notice for an endpoint that the accepting side has just made.
pub(super) fn prepare_notice(worker: &Worker, paired: Paired) {
    let Ok(ucx) = ucx_info(worker) else { return };
    let notice = Message::Response(Response { ucx, least_endpoint: Some(paired.number()) });
    worker.send_if_unproved(paired.id(), hello::encode(&notice).into());
}

/// Closes the stray endpoint that a `notice` to `worker` names. Anything else without a header is dropped.
#[cold]
pub(crate) fn on_notice(io: &mut Io, worker: WorkerId, notice: &[u8]) {
    let Ok(Decoded::Message(Message::Response(Response { ucx, least_endpoint: Some(number) }), _)) =
        hello::decode(notice)
    else {
        return;
    };
    let Some(engine) = io.engine(worker) else { return };
    let address = usable_address(engine.worker.address(), &ucx.worker_address, &ucx.settings);
    engine.pairing.close_stray(&mut engine.worker, &address, number);
}
