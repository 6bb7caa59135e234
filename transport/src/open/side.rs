//! Gives a socket with the [mark](super::mark) of a side connection to a dispatcher for large messages.

use std::sync::Arc;

use bytes::Buf;

use crate::{
    link::core::ConnCore,
    open::{Opening, Step, mark::MARK},
    shared::dispatcher,
};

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
