//! The former paths of what the client uses of brpc's protocol.

mod parts;

pub(crate) use self::parts::{Incoming, rest_of, take_apart};
pub use crate::streams::PrpcFramer;
pub(crate) use crate::streams::{
    Backpressure, Offered, Opener, OpeningEnd, Owner, PROBE_ID, StreamCore, StreamEnd, Streams, UnsentBytes,
    connection_config, decode_frame, frame, transport_name,
};
