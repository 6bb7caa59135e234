//! Serves a connection that is ready: sends its frames, returns credit, and handles close requests.

use crate::{
    Result,
    driver::{
        conn::{Conn, State},
        core::Core,
    },
    event::poller::Key,
    link::{Pumped, io::Io},
    shared::connection::{Outgoing, Shared},
};

impl Core {
    /// Sends a frame directly. For code that runs on the dispatcher's own thread, while the connection is open and no other
    /// frame is queued. `more` says that others follow in this turn.
    #[inline]
    pub(crate) fn send_now(&mut self, shared: &Shared, outgoing: &mut Option<Outgoing>, len: u64, more: bool) {
        let Some(key) = shared.key() else { return };
        let Some(conn) = self.conns.get_mut(key) else { return };
        let State::Open(link) = &mut conn.state else { return };
        if let Err(error) = link.send_now(&mut conn.core, &mut self.io, outgoing, len, more) {
            self.io.doomed.push((key, error));
        }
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
        let pumped = link.pump(core, io)?;
        core.shared.wake_waiters();
        if pumped == Pumped::More {
            core.make_ready(io);
        }
        link.read_on(core, io)
    }
}
