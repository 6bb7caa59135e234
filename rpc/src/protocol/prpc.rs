//! brpc's protocol on a connection: calls in `PRPC` frames, streams in `STRM` frames.

mod arrivals;
mod brpc_codes;
mod framer;
mod gate;
mod on_demand;
mod outbox;
mod parts;
mod replies;
mod session;
mod streams;
pub(crate) mod unpack;

use ucrpc_transport::{ConnectionConfig, Transport};

pub use self::framer::PrpcFramer;
pub(crate) use self::on_demand::OnDemand;
pub(crate) use self::parts::{Incoming, decode_frame, frame, rest_of, take_apart};
pub(crate) use self::replies::PROBE_ID;
pub(crate) use self::session::serve;
pub(crate) use self::streams::{
    Backpressure, Offered, Opener, OpeningEnd, Owner, StreamCore, StreamEnd, Streams, UnsentBytes,
};
use crate::wire::{FRAME_HEADER_LEN, Limits};

/// Sets the transport's limits and framing for this protocol. The transport uses the framer for `tcp://` and `unix://`,
/// and for accepted connections whose clients speak brpc's protocol.
pub(crate) fn connection_config(base: &ConnectionConfig, limits: &Limits) -> ConnectionConfig {
    let frame = FRAME_HEADER_LEN as u64 + u64::from(limits.max_body_size);
    let mut config = base.clone().max_message(frame).max_head(u32::try_from(frame).unwrap_or(u32::MAX));
    config.framers = vec![std::sync::Arc::new(PrpcFramer::new(*limits))];
    config
}

/// The transport's name, without UCX's lanes.
pub(crate) fn transport_name(transport: Option<&Transport>) -> &'static str {
    match transport {
        Some(Transport::Ucx(_)) => "ucx",
        Some(Transport::Tcp) => "tcp",
        Some(Transport::Unix) => "unix",
        Some(Transport::SharedMemory) => "shared memory",
        Some(Transport::Mem) => "mem",
        Some(_) | None => "",
    }
}
