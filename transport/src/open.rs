//! Opens a connection. An [`Opening`] passes a [`socket`] through these state machines, each of which owns it meanwhile:
//!
//! ```text
//! dial ──▶ secure (TLS) ──▶ negotiation ──▶ a link over the socket, or over UCX
//!                                 └───────▶ share ──▶ a link over shared memory
//! ```
//!
//! An accepted socket begins in the negotiation, whose first bytes may send it to TLS and back. A machine knows nothing of the others:
//! it returns what is to happen next, and [`opening`] does that. `ucx+cm://` has no socket, and uses only [`curve`].
//!
//! Over RDMA, both sides choose their ports in `rails`. Processes of one host share memory through a Unix socket that `negotiation/invite.rs`
//! names. `demand` fails a dial that requires RDMA, `negotiation/proxy.rs` notices a local proxy, and `stray` frees the client's half of an
//! unfinished handshake over UCX.

mod curve;
mod demand;
mod dial;
mod endpoint;
mod handshake;
mod mark;
mod negotiation;
mod opened;
mod opening;
mod rails;
mod secure;
mod setup;
mod share;
mod socket;
mod stray;
pub(crate) mod terms;
pub(crate) mod trust;

pub(crate) use self::{
    opened::{Opened, RawSocket, Step},
    opening::Opening,
    rails::Arrival,
    setup::Role,
    stray::on_notice,
};
