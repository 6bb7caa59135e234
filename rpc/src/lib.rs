//! RPC over every ucrpc transport, with brpc's protocol.
//!
//! - [`Server`] serves calls, and [`Channel`] makes them. [`streaming`] carries messages in both directions.
//! - [`Status`] and [`Code`] say why a call failed. [`call`] has everything that travels with a message.
//! - [`service`] and [`client`] are the interfaces for code that `ucrpc-build` generates.
//! - [`wire`] has the bytes of the protocol, without I/O. [`codec`] turns messages into bytes and back.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

#[macro_use(log)]
extern crate ucrpc_transport;

mod alarm;
pub mod call;
pub mod client;
pub mod cluster;
pub mod codec;
#[doc(hidden)]
pub mod generated;
mod layer;
mod nested;
mod place;
mod protocol;
pub mod server;
pub mod service;
mod setters;
mod status;
pub mod streaming;
pub mod testing;
pub mod wire;

pub use call::{CallContext, Deadline, Metadata, Response};
pub use client::{Channel, ConnectionType};
#[cfg(feature = "tower")]
pub use layer::tower;
pub use layer::{ClientInterceptor, EndedCall, Intercepted, ServerInterceptor};
pub use place::{IntoAddress, Place};
pub use protocol::{Protocol, prpc::PrpcFramer};
pub use server::Server;
pub use service::{Registry, Service};
pub use status::{Code, Origin, Status};
pub use streaming::Streaming;
