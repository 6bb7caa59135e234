//! HTTP/2 with the crate h2, and its limits.

mod framer;
mod io;
mod responder;
mod server;

pub(crate) use self::{
    framer::{Http2, NAME},
    io::{Io, broken, next_piece, room},
    responder::Responder,
    server::serve,
};

/// Requests at a time on one connection. Clients let further ones wait.
const STREAMS: u32 = 256;
/// What a peer may send before it is read, bytes.
pub(crate) const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// The longest frame that a peer may send, bytes. Each connection keeps a buffer of the longest that it has seen.
pub(crate) const FRAME: u32 = 1 << 20;
/// Streams that were reset, and that a connection still remembers. A client may cancel all its calls at once.
pub(crate) const RESETS: usize = 4 * STREAMS as usize;
