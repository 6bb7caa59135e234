//! Clients of a foreign protocol that have connected and not sent anything yet.

use std::time::Duration;

use crate::{
    link::{core::ConnCore, io::Io},
    open::{Opening, Role, Stage},
};

impl Opening {
    /// Returns true for an accepted client that has sent nothing so far, except a TLS handshake.
    pub(crate) fn is_silent(&self) -> bool {
        self.role == Role::Accept && matches!(self.stage, Stage::Greeting) && self.inbox.is_empty()
    }

    /// Parks the client if it has sent nothing so far. Returns whether it did so.
    pub(crate) fn park(&mut self, core: &ConnCore, io: &Io) -> bool {
        if !self.is_silent() || self.is_parked {
            return false;
        }
        (self.is_parked, self.deadline) = (true, io.after(Duration::MAX));
        if let Some(stream) = &self.stream {
            core.watch_by_kernel(stream);
        }
        true
    }

    /// Resumes the handshake of a client that was parked and has now sent something.
    pub(crate) fn begin_again(&mut self, core: &mut ConnCore, io: &mut Io) {
        core.last_frame = io.now;
        (self.is_parked, self.deadline) = (false, io.after(core.config.connect_timeout));
        io.handshakes += 1;
        io.accepting.push_back(core.key);
        if let Some((_, listener)) = &core.accepted {
            listener.unpark();
        }
    }
}
