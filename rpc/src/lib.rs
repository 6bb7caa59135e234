//! RPC over every ucrpc transport, with brpc's protocol.
//!
//! Most programs depend on the crate `ucrpc`, which re-exports the common items, and this crate as `ucrpc::raw`.
//!
//! - [`Server`] serves calls, and [`Channel`] makes them. [`cluster`] finds servers and balances calls between them.
//! - [`Status`] and [`Code`] say why a call failed. [`call`] has everything that travels with a message.
//! - [`streaming`] has streams of messages and streams of bytes.
//! - [`Relay`] and [`Channel::relay`] pass calls on to other servers without decoding them.
//! - Programs without generated code handle serialized messages: they implement [`Service`], and call through
//!   [`RawCaller`](client::RawCaller). For streams, they use [`RawMessage`](call::RawMessage) as their message type.
//! - [`Protocol`] adds another protocol to a server's ports.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

#[macro_use(log)]
extern crate ucrpc_transport;

/// Implements `Debug` for a type that cannot derive it. It shows the named values, which may use `self` under the name between the bars.
macro_rules! debug {
    ($name:ident $(<$param:ident>)? $(, |$this:ident| $($field:ident: $value:expr),+)?) => {
        impl$(<$param>)? std::fmt::Debug for $name$(<$param>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                $(let $this = self;)?
                f.debug_struct(stringify!($name))$($(.field(stringify!($field), &$value))+)?.finish_non_exhaustive()
            }
        }
    };
}

#[doc(hidden)]
pub mod __private;
mod alarm;
pub mod call;
pub mod client;
pub mod cluster;
pub mod codec;
mod file;
#[doc(hidden)]
pub mod generated;
mod layer;
mod load;
mod moves;
mod mux;
mod nested;
mod place;
pub mod server;
pub mod service;
mod setters;
mod shard;
mod side;
mod status;
pub mod streaming;
pub mod testing;
mod tunnel;
pub mod wire;

pub use call::{CallContext, Deadline, Metadata, Response};
pub use client::{Channel, ConnectionType, Relay};
pub use file::{FileRange, FileTarget};
#[cfg(feature = "tower")]
pub use layer::tower;
pub use layer::{ClientInterceptor, EndedCall, EndedClientCall, Intercepted, ServerInterceptor};
pub use place::{IntoAddress, Place};
pub use server::Server;
pub use server::protocol::Protocol;
pub use service::Service;
pub use status::{Code, GrpcCode, Origin, Status};
pub use streaming::Streaming;
