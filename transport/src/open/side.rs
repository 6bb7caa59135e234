//! Marks a side connection, so that its server can give it to a dispatcher for large messages before anything else happens.
//!
//! A connection cannot change its dispatcher after it has begun to use TLS, shared memory or UCX. So the mark comes first on each
//! socket, and is not encrypted. It proves nothing: the RPC layer expects a token in the connection's first frame.

use std::sync::Arc;

use bytes::Buf;

use crate::{
    Error, ErrorKind, Result,
    link::core::ConnCore,
    open::{Opening, Step},
    shared::dispatcher,
    tcp::Stream,
};

/// It begins like a hello, so the opening waits for all four bytes.
const MARK: &[u8] = b"UCRS";

/// Writes the mark to a socket that has just connected, if the connection is a side connection.
pub(super) fn mark(core: &ConnCore, socket: &Stream) -> Result<()> {
    if !core.config.is_side {
        return Ok(());
    }
    match socket.write(MARK).map_err(|error| Error::from_io("handshake", &error))? {
        written if written == MARK.len() => Ok(()),
        _ => Err(Error::new(ErrorKind::System, "a new socket has no capacity for four bytes")),
    }
}

impl Opening {
    /// Gives the socket away if it begins with the mark, and the listener takes side connections.
    pub(super) fn accept_side(&mut self, core: &ConnCore) -> Option<Step> {
        if !self.inbox.starts_with(MARK) || self.session().is_some() {
            return None;
        }
        let to = side_place(core)?;
        self.inbox.advance(MARK.len());
        Some(self.give_socket(core, Some(to), None, None, None))
    }
}

/// A socket moves only once, so that a client cannot restart its handshake's timeout with more marks.
fn side_place(core: &ConnCore) -> Option<Arc<dispatcher::Shared>> {
    let (_, listener) = core.accepted.as_ref()?;
    let has_moved = listener.places().iter().all(|place| place.id != core.shared.dispatcher.id);
    if has_moved { None } else { listener.side_place() }
}
