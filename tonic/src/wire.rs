//! The pieces in which HTTP requests and responses travel, without I/O. `docs/internals/wire-format.md` describes the bytes.

pub(crate) mod check;
mod head;
mod piece;

pub(crate) use head::Malformed;
pub(crate) use piece::{Chunk, Piece, Reset, Then, read_next, read_request, read_response};

/// Another format gets another name.
pub(crate) const SERVICE: &str = "ucrpc.Tunnel1";

/// The method that only shows that the server has the service.
pub(crate) const HELLO: &str = "Hello";

/// The method that carries a request.
pub(crate) const CALL: &str = "Call";
