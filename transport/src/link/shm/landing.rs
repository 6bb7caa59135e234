//! Copies large frames out of shared memory, one piece in each turn. What this process has not mapped comes through the socket.

use std::time::Instant;

use bytes::Bytes;

use crate::{
    Error, ErrorKind, Pool, RecvBuf, Result,
    buffer::Target,
    link::{
        backend::lost,
        core::ConnCore,
        io::{Io, Timer},
        receive,
    },
    plan::FetchReply,
    shared::send::Budget,
    shm::{Payload, Reader, Shared},
};

/// So much of a head that finds no memory is received, so that its call can fail. That covers the longest meta of a call by default,
/// and the allocator takes no new mapping for it.
const HEAD_BEGINNING: usize = 96 << 10;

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
        let copied = self.target.fill(budget.bytes, |at, slice| self.from.copy_from(start + at, slice));
        budget.spend(copied as u64);
        Ok(true)
    }
}

/// Memory for a head of `len` bytes, or for its [beginning](HEAD_BEGINNING) if waiting for more is of no use.
pub(crate) fn head_buf(core: &ConnCore, io: &Io, len: usize) -> Option<RecvBuf> {
    let on_heap = || {
        let is_enough = len <= HEAD_BEGINNING || receive::is_shortage_in(Pool::of_process(), core, io, len);
        is_enough.then(|| heap_buf(len.min(HEAD_BEGINNING)))?
    };
    Pool::uncounted(len).map(RecvBuf::Pool).or_else(on_heap)
}

/// Returns `None` if the allocator has no memory either.
fn heap_buf(len: usize) -> Option<RecvBuf> {
    let mut buf = Vec::new();
    buf.try_reserve_exact(len).ok()?;
    buf.resize(len, 0);
    Some(buf.into())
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
    /// They are the beginning of a frame for whose other bytes, `skipped`, there is no memory.
    Beginning { skipped: u64 },
}
