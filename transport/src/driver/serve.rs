//! Serves a connection that is ready: sends its frames, returns credit, and handles close requests.

use crate::{
    Result,
    driver::{
        conn::{Conn, State},
        core::Core,
    },
    event::poller::Key,
    link::io::Io,
    shared::connection::Outgoing,
};

impl Core {
    /// Sends a frame directly. For code that runs on the dispatcher's own thread, while the connection is open and no other
    /// frame is queued. `more` says that others follow in this turn.
    #[inline]
    pub(crate) fn send_now(&mut self, key: Key, outgoing: &mut Option<Outgoing>, more: bool) -> Option<()> {
        let Conn { core, state } = self.conns.get_mut(key)?;
        let sent = state.link_mut()?.send_now(core, &mut self.io, outgoing, more);
        sent.map_err(|error| self.io.doomed.push((key, error))).ok()
    }

    /// Does the same for bytes that are copied. Returns true if the wire has taken them.
    #[inline]
    pub(crate) fn send_small(&mut self, key: Key, head: &[u8], more: bool) -> Option<bool> {
        let Conn { core, state } =
            self.conns.get_mut(key).filter(|conn| (1..=conn.core.max_small).contains(&(head.len() as u64)))?;
        // Frames that wait for the reader will be answered in this turn.
        let more = more || !core.inbox.is_empty();
        Some(state.link_mut()?.send_small(core, &mut self.io, head, more).unwrap_or_else(|error| {
            self.io.doomed.push((key, error));
            true
        }))
    }

    /// Serves a connection that is ready: sends its frames, returns credit, and handles close requests.
    pub(crate) fn serve(&mut self, key: Key) {
        let Some(conn) = self.conns.get_mut(key) else { return };
        conn.core.is_ready = false;
        conn.core.shared.announce.begin_drain();
        conn.core.follow_reader();
        let served = conn.serve(&mut self.io);
        self.settle(key, served);
    }
}

impl Conn {
    fn serve(&mut self, io: &mut Io) -> Result<()> {
        let State::Open(link) = &mut self.state else { return Ok(()) };
        let core = &mut self.core;
        if core.proto.leaves_at().is_some() {
            return Ok(());
        }
        core.note_consumed();
        link.pump(core, io)?;
        core.shared.wake_waiters();
        link.read_on(core, io)
    }
}
