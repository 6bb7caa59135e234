//! Multiplexes calls and streams on a connection of brpc's protocol, for the client and the server. It imports neither of them, and
//! has no API: [`crate::streaming`] has the streams that applications see.
//!
//! The `framer` cuts frames and `parts` decodes them, and all leave in order through the `outbox`. `core` has a connection's table of
//! streams, and the `state` of each. `calls` and `host` open streams, `writing` and `receiving` move their messages, and `window` and
//! `credit` limit how many are under way. `closing` keeps a connection open for the last ones, and `forwarding` is a relay's short cut.

mod abandoned;
mod backpressure;
mod batches;
mod calls;
mod closing;
mod core;
pub(crate) mod credit;
mod flow;
mod forwarding;
mod framer;
mod host;
mod outage;
mod outbox;
mod packs;
mod parts;
mod pushed;
mod reading;
pub(crate) mod received;
mod receiving;
mod relayed;
mod state;
mod window;
mod window_ends;
mod writing;

pub(crate) use self::backpressure::Backpressure;
pub use self::batches::BatchControl;
pub(crate) use self::calls::Offered;
pub(crate) use self::core::{OpeningEnd, Owner, StreamCore, Streams};
pub(crate) use self::flow::{Produced, UnsentBytes};
pub(crate) use self::forwarding::Forwarded;
pub use self::framer::PrpcFramer;
pub(crate) use self::host::{Accepted, NEEDS_STREAM, Opening, StreamHost};
pub(crate) use self::outbox::Outbox;
pub(crate) use self::parts::{
    PROBE_ID, connection_config, decode_frame, decode_head, split_attached, split_payload, too_large, transport_name,
};
pub(crate) use self::pushed::is_pushed;
pub(crate) use self::received::Taken;
pub(crate) use self::receiving::Next;
pub(crate) use self::state::StreamEnd;

/// The default limit of open streams on one connection. It is enough for a gateway's users. At about 7 kB each, they take 70 MB on each side.
pub(crate) const MAX_STREAMS: usize = 10_000;
