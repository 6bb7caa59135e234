//! Carries the bytes of a buffer through the socket, for a receiver that has not mapped it.
//!
//! Either side may lack a descriptor or a mapping, or a sandbox may deny it a system call. The sender then announces a buffer
//! without a descriptor, or the descriptor is lost on arrival. In both cases the ring has the usual record, and the sender keeps
//! the bytes until they are released. When the receiver has memory for them, it asks for one range after another.

use std::io;

use bytes::Bytes;

use super::{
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

/// The answer to this side's last request, as far as it has arrived.
#[derive(Default)]
pub(super) struct Arriving {
    bytes: Vec<u8>,
    missing: usize,
}

impl Arriving {
    /// Reads the bytes that follow a [`Note::Piece`].
    pub(super) fn receive(&mut self, socket: &Socket, len: u32) -> Result<()> {
        let (have, len) = (self.bytes.len(), len as usize);
        if !(1..=self.missing).contains(&len) {
            return Err(violation("sends bytes that nobody has asked for"));
        }
        self.bytes.reserve_exact(self.missing);
        self.bytes.resize(have + len, 0);
        self.missing -= len;
        socket.receive_piece(&mut self.bytes[have..])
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
