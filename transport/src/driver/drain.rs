//! Ends the openings of a listener that takes no more clients, without losing anything that those clients have sent.
//!
//! A client cannot repeat a request that this host has acknowledged, because it cannot know that nobody has read it. So a
//! client that has sent something gets its connection, and a silent one is closed before any byte of it is acknowledged.

use std::sync::Arc;

use crate::{
    Error, ErrorKind,
    driver::{conn::State, core::Core},
    event::poller::Key,
    shared::listener::ListenerShared,
};

impl Core {
    /// Sets the timers of a listener's openings on this dispatcher, now that it drains.
    pub(crate) fn hurry_openings(&mut self, listener: &Arc<ListenerShared>) {
        for key in self.conns.keys() {
            let accepted = self.conns.get(key).and_then(|conn| conn.core.accepted.as_ref());
            if accepted.is_some_and(|(_, theirs)| Arc::ptr_eq(theirs, listener)) {
                self.settle(key, Ok(()));
            }
        }
    }

    /// Ends an opening whose listener drains, if its time is up. Returns false if its timer is for something else.
    pub(crate) fn dismiss(&mut self, key: Key) -> bool {
        let Some(conn) = self.conns.get_mut(key) else { return false };
        let State::Opening(opening) = &conn.state else { return false };
        let Some(at) = conn.dismissed_at() else { return false };
        if self.io.now < at {
            // Parking sets no timer.
            return self.park(key).then(|| self.settle(key, Ok(()))).is_some();
        }
        if opening.is_silent() && opening.stream().is_some_and(|stream| !stream.close_if_silent()) {
            self.on_opening_edge(key, None);
        } else {
            conn.core.finish(Error::new(ErrorKind::Closed, "the listener has stopped"));
            self.close_link(key);
        }
        true
    }
}
