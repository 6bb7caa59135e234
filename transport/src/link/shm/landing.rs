//! Copies large frames out of shared memory, one piece in each turn. What this process has not mapped comes through the socket.

use std::time::Instant;

use bytes::Bytes;

use crate::{
    Error, ErrorKind, Result,
    buffer::Target,
    link::{
        backend::lost,
        core::ConnCore,
        io::{Io, Timer},
    },
    plan::FetchReply,
    shared::send::Budget,
    shm::{Payload, Reader, Shared},
};

/// A large body or head on its way into this process's memory.
pub(crate) struct Landing {
    from: Shared,
    pub(crate) target: Target,
    pub(crate) whose: Whose,
    /// While the socket is to bring the next piece: when the peer counts as stalled.
    pub(crate) due: Option<Instant>,
}

impl Landing {
    pub(crate) fn new(from: Shared, target: Target, whose: Whose) -> Self {
        Self { from, target, whose, due: None }
    }

    /// Copies the next piece. Returns false if that has not arrived.
    pub(crate) fn go_on(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        reader: &mut Reader,
        budget: &mut Budget,
    ) -> Result<bool> {
        let start = self.target.len() - self.target.left();
        if !self.from.is_mapped() {
            let arrived = reader.pull(&self.from, start)?;
            if arrived.is_some() || self.due.is_none() {
                let due = *self.due.insert(io.after(core.config.frame_timeout));
                io.sooner(&mut core.timer, due, Timer::Connection(core.key));
            }
            arrived.iter().for_each(|bytes| budget.spend(self.target.write(bytes) as u64));
            return if reader.has_ended() && self.target.left() > 0 { Err(lost()) } else { Ok(arrived.is_some()) };
        }
        let mut done = start;
        for slice in self.target.missing(budget.bytes) {
            self.from.copy_from(done, slice);
            done += slice.len();
        }
        self.target.advance(done - start);
        budget.spend((done - start) as u64);
        Ok(true)
    }
}

/// The error for a peer that has not sent a piece when it was due.
pub(crate) fn stalled(core: &ConnCore) -> Error {
    let text =
        format!("the peer has stalled in the middle of a frame for {:?} (`frame_timeout`)", core.config.frame_timeout);
    Error::new(ErrorKind::TimedOut, text)
}

/// Who waits for the bytes.
pub(crate) enum Whose {
    /// The receiver of the frame with this head.
    Receiver(Bytes),
    /// The application has the frame already, and fetches the body.
    Fetcher(FetchReply),
    /// They are the head of this frame, whose body can be placed only afterwards.
    Head { seq: u32, body: Payload },
}
