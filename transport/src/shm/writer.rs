//! The half of a connection that sends frames.

use std::sync::Arc;

use super::{
    constant::Constant,
    filling::Filling,
    pieces::Unshared,
    pool::{Grant, Growth, SharedPool, obstacle},
    record::{
        INLINE, MAX_HEADER, REFERRING, Reference, WHOLE, constant_body, head_in_record, label, needs, piece, pieces,
    },
    ring::RingWriter,
    segment::{OwnSegment, PeerSegment},
    sides::Sides,
    sleep::{Caller, News},
};
use crate::{Body, Error, ErrorKind, Frame, Result};

/// After this many bytes, the writer publishes without waiting for the end of the turn. A peer on another core can then begin
/// to read, and a peer that shares this core is not woken for less.
const PUBLISH: u64 = 4 << 10;

/// The result of [`Writer::push`].
#[derive(Debug)]
pub enum Push {
    /// The frame's bytes are in shared memory, and its own memory is free.
    Done,
    /// As many bytes as were allowed are in shared memory. Push the same frame again in the next turn. Until it is done, push no other
    /// frame that is too large for the ring.
    Partly,
    /// There is no room. If this side then [arms](super::Reader::arm) itself, the peer rings when it has made room.
    Full,
    /// The system lacks descriptors or memory, or the socket is full. Nothing will ring, so try again after a while. Until then,
    /// do not pass this frame to [`Reader::arm`](super::Reader::arm).
    Later(Error),
}

impl<T> From<Grant<T>> for Push {
    fn from(grant: Grant<T>) -> Self {
        match grant {
            // It can be filled.
            Grant::Buffer(_) => Self::Partly,
            Grant::Full => Self::Full,
            Grant::Later(error) => Self::Later(error),
        }
    }
}

/// The half that sends.
pub struct Writer {
    sides: Arc<Sides>,
    ring: RingWriter<Arc<OwnSegment>, Arc<PeerSegment>>,
    caller: Caller,
    pool: Arc<SharedPool>,
    /// A large frame that is copied piece by piece.
    filling: Option<Filling>,
}

impl Writer {
    pub(super) fn new(sides: Arc<Sides>, pool: Arc<SharedPool>) -> Self {
        let ring = RingWriter::new(sides.mine.clone(), sides.peer.clone());
        Self { sides, ring, caller: Caller::default(), pool, filling: None }
    }

    /// Copies a frame into shared memory. The peer sees it after [`Writer::publish`], or when enough bytes are waiting.
    ///
    /// # Errors
    /// [`ErrorKind::Limit`] if it is larger than half of the agreed memory, [`ErrorKind::Invalid`] if its body is still at the peer
    /// that announced it; [`ErrorKind::Protocol`] if the peer breaks the rules. The connection cannot be used any more.
    ///
    /// # Panics
    /// If the header is longer than [`MAX_HEADER`].
    #[inline]
    pub fn push(&mut self, header: &[u8], frame: &Frame) -> Result<Push> {
        self.push_some(header, frame, usize::MAX)
    }

    /// Does the same as [`Writer::push`], but copies at most `most` bytes of a large frame, so that others need not wait.
    ///
    /// # Errors
    /// As [`Writer::push`].
    ///
    /// # Panics
    /// As [`Writer::push`].
    #[inline]
    pub fn push_some(&mut self, header: &[u8], frame: &Frame, most: usize) -> Result<Push> {
        assert!(header.len() <= MAX_HEADER);
        if frame.body.is_elsewhere() {
            return Err(Error::new(ErrorKind::Invalid, "a pending body can't be sent: fetch it first"));
        }
        let (record, buffer) = needs(header.len(), frame);
        if !self.ring.has_room(record)? {
            return Ok(Push::Full);
        }
        if buffer > 0 {
            return match constant_body(frame, self.sides.trusted).filter(|_| self.filling.is_none()) {
                Some((constant, at)) => self.push_constant(header, frame, record, (&constant, at), most),
                None => self.push_copied(header, frame, record, buffer, most),
            };
        }
        let parts = [header, &frame.head].into_iter().chain(pieces(&frame.body));
        self.ring.push(label(WHOLE, header.len(), frame.head.len()), record, parts);
        self.pushed();
        Ok(Push::Done)
    }

    /// Returns true if [`Writer::push_small`] has room for a head of `len` bytes.
    #[inline]
    pub(crate) fn has_room(&mut self, len: usize) -> Result<bool> {
        Ok(len <= INLINE && self.ring.has_room(MAX_HEADER + len)?)
    }

    /// Copies a frame without a body into the ring.
    #[inline(always)]
    pub(crate) fn push_small(&mut self, header: &[u8], head: &[u8]) {
        self.ring.push(label(WHOLE, header.len(), head.len()), header.len() + head.len(), [header, head]);
        self.pushed();
    }

    /// The peer reads the body where it is, if the connection has room for another buffer of that kind.
    fn push_constant(
        &mut self,
        header: &[u8],
        frame: &Frame,
        record: usize,
        (constant, at): (&Arc<Constant>, usize),
        most: usize,
    ) -> Result<Push> {
        let grant = self.pool.lock().share(constant)?;
        let used = match grant {
            Grant::Buffer(used) => used,
            Grant::Full => return self.push_copied(header, frame, record, frame.body.len() as usize, most),
            Grant::Later(error) => return Ok(Push::Later(error)),
        };
        let reference = Reference { used, at: at as u64, len: frame.body.len(), head: 0 };
        self.push_reference(header, record, reference, &frame.head);
        Ok(Push::Done)
    }

    /// Copies a part of the frame, or the rest. The peer hears of it at the end.
    fn push_copied(&mut self, header: &[u8], frame: &Frame, record: usize, buffer: usize, most: usize) -> Result<Push> {
        let mut filling = match self.filling.take() {
            Some(filling) => filling,
            None => match self.pool.get(buffer, self.growth())? {
                Grant::Buffer(filling) => filling,
                Grant::Later(_) => return self.push_unshared(header, frame, record),
                other => return Ok(other.into()),
            },
        };
        let (in_record, in_buffer) = frame.head.split_at(head_in_record(frame));
        let finished = match fill(&mut filling, in_buffer, &frame.body, most) {
            Ok(()) if !filling.is_done() => {
                self.filling = Some(filling);
                return Ok(Push::Partly);
            }
            Err(_) => {
                self.pool.lock().abandon(&filling);
                return self.push_unshared(header, frame, record);
            }
            Ok(()) => self.pool.lock().finish(&filling),
        };
        if let Err(error) = finished {
            self.filling = Some(filling);
            return obstacle::<()>(&error).map(Push::from);
        }
        let reference = Reference { used: filling.used, at: 0, len: buffer as u64, head: in_buffer.len() as u32 };
        self.push_reference(header, record, reference, in_record);
        Ok(Push::Done)
    }

    /// The system gives us no shared buffer, so the peer will ask for the bytes.
    #[cold]
    fn push_unshared(&mut self, header: &[u8], frame: &Frame, record: usize) -> Result<Push> {
        let (in_record, in_buffer) = frame.head.split_at(head_in_record(frame));
        let held = Unshared::new(frame.head.slice_ref(in_buffer), &frame.body).and_then(|bytes| self.pool.hold(bytes));
        let used = match held.or_else(|error| obstacle(&error))? {
            Grant::Buffer(used) => used,
            other => return Ok(other.into()),
        };
        let len = in_buffer.len() as u64 + frame.body.len();
        self.push_reference(header, record, Reference { used, at: 0, len, head: in_buffer.len() as u32 }, in_record);
        Ok(Push::Done)
    }

    /// With few mappings, a frame waits until the peer has read the earlier ones, whose buffers then usually come back.
    fn growth(&self) -> Growth {
        if self.sides.has_few_mappings() && !self.ring.is_drained() { Growth::Replace } else { Growth::Add }
    }

    fn push_reference(&mut self, header: &[u8], record: usize, reference: Reference, head: &[u8]) {
        let label = label(REFERRING, header.len(), head.len());
        self.ring.push(label, record, [&reference.encode(), header, head]);
        self.pushed();
    }

    #[inline]
    fn pushed(&mut self) {
        if self.ring.unpublished() >= PUBLISH {
            self.publish();
        }
    }

    /// Returns true if the peer can see all frames.
    #[inline]
    pub(crate) fn is_published(&self) -> bool {
        self.ring.unpublished() == 0
    }

    /// Lets the peer see all frames, and wakes it if it sleeps. Call this at the end of each turn.
    #[inline]
    pub fn publish(&mut self) {
        if self.ring.unpublished() > 0 {
            self.ring.publish();
            if self.caller.must_ring(&self.sides.peer, News::Records) {
                self.sides.ring();
            }
            self.ring.mark_announced();
        }
    }

    /// Does what a thread has done that is stopped in the middle of [`Self::publish`].
    #[cfg(test)]
    pub(crate) fn begin_to_publish(&mut self) {
        self.ring.publish();
    }

    /// Whether there is room for a frame, after this side has said that it will sleep.
    pub(super) fn has_room_after_fence(&mut self, frame: &Frame) -> Result<bool> {
        let (record, buffer) = needs(MAX_HEADER, frame);
        let has_room = self.ring.has_room_after_fence(record)?;
        let has_buffer = || {
            let constant = constant_body(frame, self.sides.trusted);
            let pool = self.pool.lock();
            constant.is_some_and(|(constant, _)| pool.place(&constant).is_some()) || pool.has(buffer, self.growth())
        };
        Ok(has_room && (buffer == 0 || self.filling.is_some() || has_buffer()))
    }

    /// Returns memory to the system that no frame has needed since the last call. Call this every few seconds.
    pub fn trim(&mut self) {
        self.pool.lock().trim();
        self.sides.report_mappings();
    }

    /// Whether a later [`Writer::trim`] may find something to return.
    pub(crate) fn has_buffers(&self) -> bool {
        !self.pool.lock().is_empty()
    }

    /// The parts that a hostile peer can write to as it likes, and the buffers.
    #[cfg(all(test, not(loom)))]
    pub(super) fn insides(&self) -> (&Arc<Sides>, &SharedPool) {
        (&self.sides, &self.pool)
    }
}

/// Copies up to `most` more bytes of `head` and `body`.
fn fill(filling: &mut Filling, head: &[u8], body: &Body, most: usize) -> std::io::Result<()> {
    let Body::Lent(lent) = body else {
        return filling.fill(|number| number.checked_sub(1).map_or(Some(head), |number| piece(body, number)), most);
    };
    lent.read(|pieces| {
        filling.fill(|number| number.checked_sub(1).map_or(Some(head), |number| Some(pieces.get(number)?)), most)
    })
}
