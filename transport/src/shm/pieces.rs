//! Carries the bytes of a buffer through the socket, for a receiver that has not mapped it.
//!
//! Either side may lack a descriptor or a mapping, or a sandbox may deny it a system call. The sender then announces a buffer
//! without a descriptor, or the descriptor is lost on arrival. In both cases the ring has the usual record, and the sender keeps
//! the bytes until they are released. When the receiver has memory for them, it asks for one range after another.

use std::{io, sync::LazyLock};

use bytes::Bytes;

use super::{
    note::NOTE,
    ring::violation,
    socket::{self, Note, Socket},
};
use crate::{Body, Error, Result};

/// The most bytes that one note may ask for. The receiver buffers them, and the sender copies them in one turn.
pub(super) const MAX_ASKED: usize = 64 << 10;

/// A range of one of the sender's buffers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Asked {
    pub(super) slot: u8,
    pub(super) at: u64,
    pub(super) len: u32,
}

impl Asked {
    /// Returns true if the peer may ask for this of a buffer of `len` bytes.
    pub(super) fn is_within(self, len: usize) -> bool {
        self.len as usize <= MAX_ASKED && self.at.checked_add(self.len.into()).is_some_and(|end| end <= len as u64)
    }
}

/// The answer to this side's last request, as far as it has arrived.
#[derive(Default)]
pub(super) struct Arriving {
    bytes: Vec<u8>,
    missing: usize,
}

impl Arriving {
    /// Reads the bytes that follow a [`Note::Piece`].
    pub(super) fn receive(&mut self, socket: &Socket, len: u32) -> Result<()> {
        socket.receive_piece(self.room_for(len)?)
    }

    /// Checks the length of a piece, and returns the memory for it.
    fn room_for(&mut self, len: u32) -> Result<&mut [u8]> {
        let (have, len) = (self.bytes.len(), len as usize);
        if !(1..=self.missing).contains(&len) {
            return Err(violation("sends bytes that nobody has asked for"));
        }
        self.bytes.reserve_exact(self.missing);
        self.bytes.resize(have + len, 0);
        self.missing -= len;
        Ok(&mut self.bytes[have..])
    }

    /// Takes the answer if it is complete.
    pub(super) fn take(&mut self) -> Option<Vec<u8>> {
        (self.missing == 0 && !self.bytes.is_empty()).then(|| std::mem::take(&mut self.bytes))
    }

    /// Sends a request, unless one is open. If the socket is full, its next edge is the time to try again.
    pub(super) fn ask(&mut self, socket: &Socket, Asked { slot, at, len }: Asked) -> Result<()> {
        if self.missing == 0 && self.bytes.is_empty() && is_sent(socket.send(Note::Ask { slot, at, len }, &[]))? {
            self.missing = len as usize;
        }
        Ok(())
    }
}

/// Whether the socket has taken a note. The death of the peer is for whoever reads the socket.
pub(super) fn is_sent(sent: io::Result<bool>) -> Result<bool> {
    match sent {
        Err(error) if socket::is_peer_gone(&error) => Ok(false),
        sent => sent.map_err(|e| Error::from_io("writing to the socket of shared memory", &e)),
    }
}

/// The bytes of a frame for which this side could make no shared buffer. They stay in the application's memory.
pub(super) struct Unshared {
    /// Each part, with the place where it ends.
    parts: Vec<(usize, Bytes)>,
}

impl Unshared {
    /// # Errors
    /// If the body must be copied, and there is no memory for that.
    pub(super) fn new(head: Bytes, body: &Body) -> io::Result<Self> {
        let mut unshared = Self { parts: vec![(head.len(), head)] };
        match body {
            Body::Bytes(bytes) => unshared.push(bytes.clone()),
            Body::Segments(segments) => segments.iter().for_each(|bytes| unshared.push(bytes.clone())),
            Body::Lent(lent) => unshared.push(lent.copy().clone()),
            // It has one owner, and that is the frame.
            Body::Buf(buf) => {
                let mut copy = Vec::new();
                copy.try_reserve_exact(buf.len()).map_err(|_| io::ErrorKind::OutOfMemory)?;
                copy.extend_from_slice(buf.as_slice());
                unshared.push(copy.into());
            }
            Body::Empty | Body::Pending(_) | Body::InList(_) => {}
        }
        Ok(unshared)
    }

    fn push(&mut self, bytes: Bytes) {
        self.parts.push((self.len() + bytes.len(), bytes));
    }

    pub(super) fn len(&self) -> usize {
        self.parts.last().map_or(0, |(end, _)| *end)
    }

    /// Copies bytes from `at` on, which must all be there.
    pub(super) fn read(&self, at: usize, into: &mut [u8]) {
        let first = self.parts.partition_point(|(end, _)| *end <= at);
        let mut done = 0;
        for (end, part) in &self.parts[first..] {
            if done == into.len() {
                break;
            }
            let rest = &part[part.len() - (end - (at + done))..];
            let len = rest.len().min(into.len() - done);
            into[done..][..len].copy_from_slice(&rest[..len]);
            done += len;
        }
    }
}

/// For fuzzing: reads `input` as notes, and plays both sides of the requests among them. A piece answers the last request for
/// a frame of several parts. Returns the number of notes, or `None` if the connection would end.
///
/// # Panics
/// If a note does not survive its encoding, or a request gets other bytes than it has asked for.
pub(crate) fn check_notes(input: &[u8]) -> Option<usize> {
    const LEN: usize = 2 * MAX_ASKED;
    static WHOLE: LazyLock<Bytes> = LazyLock::new(|| (0..LEN).map(|at| (at % 251) as u8).collect());
    let body = Body::Segments([100..100, 100..5000, 5000..LEN].map(|range| WHOLE.slice(range)).into());
    let frame = Unshared::new(WHOLE.slice(..100), &body).ok()?;
    let (mut arriving, mut next) = (Arriving::default(), 0);
    for bytes in input.as_chunks::<NOTE>().0 {
        let note = Note::decode(bytes.first_chunk()?)?;
        assert_eq!(Note::decode(&note.encode()), Some(note));
        match note {
            Note::Ask { slot, at, len } if arriving.missing == 0 && (Asked { slot, at, len }).is_within(LEN) => {
                next = at as usize;
                arriving.missing = len as usize;
            }
            Note::Ask { .. } => return None,
            Note::Piece { len } => {
                frame.read(next, arriving.room_for(len).ok()?);
                next += len as usize;
                assert!(arriving.take().is_none_or(|answer| WHOLE[..next].ends_with(&answer)));
            }
            Note::Hello { .. } | Note::Buffer { .. } | Note::Gone { .. } | Note::Ring => {}
        }
    }
    Some(input.len() / NOTE)
}
