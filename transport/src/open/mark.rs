//! Marks a side connection, so that its server can give it to a dispatcher for large messages before anything else happens.
//!
//! A connection cannot change its dispatcher after it has begun to use TLS, shared memory or UCX. So the mark comes first on each
//! socket, and is not encrypted. It proves nothing: the RPC layer expects a token in the connection's first frame.

use crate::{Error, ErrorKind, Result, link::core::ConnCore, tcp::Stream};

/// It begins like a hello, so the opening waits for all four bytes.
pub(super) const MARK: &[u8] = b"UCRS";

/// Writes the mark to a socket that has just connected, if the connection is a side connection.
pub(super) fn write(core: &ConnCore, socket: &Stream) -> Result<()> {
    if !core.config.is_side {
        return Ok(());
    }
    match socket.write(MARK).map_err(|error| Error::from_io("handshake", &error))? {
        written if written == MARK.len() => Ok(()),
        _ => Err(Error::new(ErrorKind::System, "a new socket has no capacity for four bytes")),
    }
}
