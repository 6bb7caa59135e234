//! The programs with tonic. They have large windows and frames, because tonic's defaults would slow its large messages down.

pub(super) mod client;
mod common;
pub(super) mod readme;
pub(super) mod server;
