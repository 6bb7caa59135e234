//! The former path of the framer.

pub use crate::streams::PrpcFramer;
