//! Converts between JSON and serialized protobuf messages, for `ucrpc-http` and for `ucrpc call`. It is a part of those two,
//! and other programs should not depend on it.
//!
//! Both directions go straight from one form to the other. A tree of the message, such as a `DynamicMessage`, takes about
//! 50 times the memory of a message with many small items, and its errors do not say where they are.

#![forbid(unsafe_code)]

mod dialect;
mod error;
mod read;
mod schema;
mod write;

pub use self::{
    dialect::Dialect,
    error::Error,
    read::{read, values},
    write::{Layout, write},
};
