//! The half of a connection that receives frames, and prepares the sleep of both halves.

use std::{
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::Arc,
};

use bytes::{Buf, Bytes};

use super::{
    RING,
    loans::{Loans, Shared},
    pieces::{Arriving, Asked},
    pool::SharedPool,
    record::{INLINE, MAX_HEADER, REFERENCE, REFERRING, Reference, WHOLE, label},
    ring::{Record, RingReader, WORD, violation},
    segment::{OwnSegment, PeerSegment, close_elsewhere},
    sides::Sides,
    sleep::{Caller, News, Sleeper},
    socket::{self, Heard, Note},
    words::{Mine, Theirs, Word},
    writer::Writer,
};
use crate::{Error, ErrorKind, Frame, Result, small};

/// The reader gives room back when it has this many bytes, and before it sleeps. The rest has room for any record.
const GIVE_BACK: u64 = RING as u64 / 4;
const _: () = assert!(GIVE_BACK as usize + 2 * INLINE <= RING);
/// More notes than can wait in a socket.
const NOTES: usize = 1024;

/// A frame that has arrived.
#[derive(Debug)]
pub struct Received {
    header: [u8; MAX_HEADER],
    header_len: usize,
    /// The frame's head.
    pub head: Payload,
    /// The frame's body.
    pub body: Payload,
}

impl Received {
    /// The header that the frame was pushed with.
    #[must_use]
    pub fn header(&self) -> &[u8] {
        &self.header[..self.header_len]
    }
}

/// A part of a frame that has arrived.
#[derive(Debug)]
pub enum Payload {
    /// Copied already.
    Here(Bytes),
    /// Still in the peer's memory. This side has not allocated anything for it.
    There(Shared),
}

impl Payload {
    /// Bytes in it.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Here(bytes) => bytes.len(),
            Self::There(shared) => shared.len(),
        }
    }

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes: in place if they can be lent, or else copied. Check the length first.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Here(bytes) => bytes,
            Self::There(shared) => shared.lend().unwrap_or_else(|shared| shared.copy()),
        }
    }
}

/// The half that receives. It also prepares the sleep of both halves.
pub struct Reader {
    sides: Arc<Sides>,
    ring: RingReader<Arc<OwnSegment>, Arc<PeerSegment>>,
    caller: Caller,
    /// A copy of the first bytes that wait in the ring. Nobody looks at a record anywhere else.
    run: Bytes,
    sleeper: Sleeper,
    loans: Loans,
    /// This side's own buffers, and what the peer has asked of them and not got yet.
    pool: Arc<SharedPool>,
    asked: Option<Asked>,
    arriving: Arriving,
    wake: Option<OwnedFd>,
    core: usize,
    ended: bool,
}

impl Reader {
    pub(super) fn new(sides: Arc<Sides>, pool: Arc<SharedPool>, limit: usize, wake: Option<OwnedFd>) -> Self {
        let ring = RingReader::new(sides.mine.clone(), sides.peer.clone());
        let loans = Loans::new(sides.clone(), limit);
        let (caller, sleeper) = (Caller::default(), Sleeper::default());
        Self {
            sides,
            ring,
            caller,
            run: Bytes::new(),
            sleeper,
            loans,
            pool,
            asked: None,
            arriving: Arriving::default(),
            wake,
            core: usize::MAX,
            ended: false,
        }
    }

    /// The next frame, if there is one.
    ///
    /// # Errors
    /// [`ErrorKind::Protocol`] if the peer breaks the rules. The connection cannot be used any more.
    #[inline]
    pub fn receive(&mut self) -> Result<Option<Received>> {
        let Some(record) = self.next()? else {
            self.give_back();
            return Ok(None);
        };
        self.take(record).map(Some)
    }

    /// The next record, for [`Reader::take_small`] or [`Reader::take`].
    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<Record>> {
        match self.whole_record() {
            None if self.has_news() => self.copy_run(),
            record => Ok(record),
        }
    }

    #[inline]
    fn whole_record(&self) -> Option<Record> {
        Record::of(&self.run).filter(|record| record.size() <= self.run.len())
    }

    #[inline(never)]
    fn copy_run(&mut self) -> Result<Option<Record>> {
        if self.ring.unpublished() >= GIVE_BACK {
            self.give_back();
        }
        let all @ 1.. = self.ring.waiting()? else { return Ok(None) };
        // The peer may have rung for this arming, and rings once for each.
        self.disarm();
        // This word only says how much to copy. It may have changed in the copy.
        let first = Record::of(self.ring.peek(&mut [MaybeUninit::uninit(); WORD as usize])).map_or(0, Record::size);
        let len = small::run_len(first.min(all), all);
        let mut run = small::buffer(len);
        self.ring.peek(&mut run.spare_capacity_mut()[..len]);
        // SAFETY: `peek` has initialised this many bytes.
        unsafe { run.set_len(len) };
        self.run = run.freeze();
        self.whole_record().map(Some).ok_or_else(|| violation("sent a record that ends behind the ring's end"))
    }

    /// The next record of the run if that is the usual frame, which has a header of `N` bytes and no body. Also returns the header,
    /// and the length of the head.
    #[inline(always)]
    pub(crate) fn small<const N: usize>(&self) -> Option<(Record, [u8; N], usize)> {
        let record = self.whole_record()?;
        let len = record.len.wrapping_sub(N);
        let header = self.run.get(WORD as usize..)?.first_chunk()?;
        (len <= INLINE && record.label == label(WHOLE, N, len)).then_some((record, *header, len))
    }

    /// Takes a record, and returns its last `len` bytes.
    #[inline(always)]
    pub(crate) fn take_small(&mut self, record: Record, len: usize) -> Bytes {
        self.ring.skip(record);
        let end = WORD as usize + record.len;
        small::cut(&mut self.run, end - len..end, record.size())
    }

    /// Takes any frame.
    pub(crate) fn take(&mut self, record: Record) -> Result<Received> {
        let [kind, header, head @ ..] = record.label.to_le_bytes();
        let (header, head) = (usize::from(header), usize::from(u16::from_le_bytes(head)));
        let lead = if kind == REFERRING { REFERENCE } else { 0 };
        let rest = record.len.checked_sub(lead + header + head);
        let rest = rest.filter(|rest| head + rest <= INLINE && (kind == WHOLE || *rest == 0));
        let (Some(body), true) = (rest, header <= MAX_HEADER && matches!(kind, WHOLE | REFERRING)) else {
            return Err(violation("sent a record of unknown form"));
        };
        let mut payload = self.take_small(record, record.len);
        let reference = payload.first_chunk().filter(|_| kind == REFERRING).map(Reference::decode);
        let mut received = Received {
            header: [0; MAX_HEADER],
            header_len: header,
            head: Payload::Here(Bytes::new()),
            body: Payload::Here(Bytes::new()),
        };
        received.header[..header].copy_from_slice(&payload[lead..][..header]);
        payload.advance(lead + header);
        match reference {
            None => {
                received.head =
                    Payload::Here(if body == 0 { std::mem::take(&mut payload) } else { payload.split_to(head) });
                received.body = Payload::Here(payload);
            }
            Some(reference) => self.resolve(reference, payload, &mut received)?,
        }
        Ok(received)
    }

    fn resolve(&mut self, reference: Reference, head: Bytes, received: &mut Received) -> Result<()> {
        if !self.loans.knows(reference.used) {
            // The note about a new buffer was sent before the record, but nobody has read it yet.
            self.listen()?;
        }
        let (in_buffer, body) = self.loans.take(reference.used, reference.at, reference.len, reference.head)?;
        if !head.is_empty() && !in_buffer.is_empty() {
            return Err(Error::new(ErrorKind::Protocol, "the peer sent a frame with two heads (shared memory)"));
        }
        received.head = if in_buffer.is_empty() { Payload::Here(head) } else { Payload::There(in_buffer) };
        received.body = if body.is_empty() { Payload::Here(Bytes::new()) } else { Payload::There(body) };
        Ok(())
    }

    #[inline]
    fn give_back(&mut self) {
        if self.ring.unpublished() > 0 {
            self.ring.publish();
            if self.caller.must_ring(&self.sides.peer, News::Room) {
                self.sides.ring();
            }
        }
    }

    /// Reads the socket. Call this at each of its edges, and then [`Reader::receive`].
    ///
    /// # Errors
    /// [`ErrorKind::Protocol`] if the peer breaks the rules, [`ErrorKind::Limit`] and [`ErrorKind::System`] if its buffers can't be
    /// mapped. The connection cannot be used any more.
    pub fn listen(&mut self) -> Result<()> {
        self.take_notes()?;
        // Not between the notes: a quick peer would ask again and again, and the turn would never end.
        if let Some(asked) = self.asked {
            self.asked = self.pool.answer(asked)?;
        }
        Ok(())
    }

    fn take_notes(&mut self) -> Result<()> {
        for _ in 0..NOTES {
            match if self.ended { Heard::Nothing } else { self.sides.socket.receive()? } {
                Heard::Nothing => return Ok(()),
                Heard::End => self.ended = true,
                Heard::Note(Note::Ring, [None, _]) => {}
                Heard::Note(Note::Gone { slot }, [None, _]) => self.loans.remove(slot)?,
                Heard::Note(Note::Buffer { slot, serial, len }, [fd, None]) => {
                    self.loans.add(slot, serial, len, fd)?;
                }
                Heard::Truncated(Note::Buffer { slot, serial, len }) => {
                    self.loans.add(slot, serial, len, None)?;
                }
                Heard::Truncated(_) => return Err(socket::no_descriptor()),
                Heard::Note(Note::Ask { slot, at, len }, [None, _]) if self.asked.is_none() => {
                    self.asked = Some(Asked { slot, at, len });
                }
                Heard::Note(Note::Piece { len }, [None, _]) => self.arriving.receive(&self.sides.socket, len)?,
                Heard::Note(_, fds) => {
                    fds.into_iter().flatten().for_each(close_elsewhere);
                    return Err(Error::new(ErrorKind::Protocol, "the peer sent an unexpected note (shared memory)"));
                }
            }
        }
        Err(Error::new(ErrorKind::Protocol, "the peer floods the socket of shared memory"))
    }

    /// Returns the next of the bytes that are not [mapped](Shared::is_mapped), after the first `at`, if they have arrived. Otherwise
    /// an edge of the socket will announce them. Pull all of these bytes before any others.
    ///
    /// # Errors
    /// Of the socket.
    pub(crate) fn pull(&mut self, from: &Shared, at: usize) -> Result<Option<Vec<u8>>> {
        let arrived = self.arriving.take();
        let next = at + arrived.as_ref().map_or(0, Vec::len);
        if next < from.len() {
            self.arriving.ask(&self.sides.socket, from.range_from(next))?;
        }
        Ok(arrived)
    }

    /// Whether the peer has closed the socket or is dead. What it had published before can still be received.
    #[must_use]
    #[inline]
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Asks the peer to wake this side when it sends a frame, and when there is room for the frame that is `waiting`. Returns
    /// `false` if there is something to do already.
    ///
    /// An armed connection needs no attention until its descriptors have an edge. Arm it again after it has received a frame,
    /// and after a frame has found no room.
    ///
    /// # Errors
    /// [`ErrorKind::Protocol`] if the peer breaks the rules. The connection cannot be used any more.
    pub fn arm(&mut self, writer: &mut Writer, waiting: Option<&Frame>) -> Result<bool> {
        self.arm_for(writer, waiting, true)
    }

    /// Does the same as [`Reader::arm`] for a side that cannot take frames now. Frames that wait do not keep it awake.
    ///
    /// # Errors
    /// As [`Reader::arm`].
    pub fn arm_for_room(&mut self, writer: &mut Writer, waiting: Option<&Frame>) -> Result<bool> {
        self.arm_for(writer, waiting, false)
    }

    pub(crate) fn arm_for(&mut self, writer: &mut Writer, waiting: Option<&Frame>, receives: bool) -> Result<bool> {
        writer.publish();
        self.give_back();
        self.sleeper.arm(&self.sides.mine, waiting.is_some() || self.pool.has_spent());
        let mut idle = self.ring.is_empty_after_fence()? || !receives;
        // After the fence, so the peer rings for each release that this misses.
        self.free_spent();
        if let Some(frame) = waiting {
            idle &= !writer.has_room_after_fence(frame)?;
        }
        if !idle {
            self.disarm();
        }
        Ok(idle)
    }

    /// Returns this side's buffers to the system that will not be reused, if the peer has released them.
    #[inline]
    pub(crate) fn free_spent(&self) {
        self.pool.free_spent();
    }

    /// Tells the peer that this side looks at the ring by itself, so the peer need not wake it.
    #[inline]
    pub fn disarm(&mut self) {
        self.sleeper.disarm(&self.sides.mine);
    }

    /// Whether the peer has been asked to wake this side.
    #[must_use]
    pub fn is_armed(&self) -> bool {
        self.sleeper.is_armed()
    }

    /// Returns false if [`Reader::next`] has nothing to do.
    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        !self.ring.is_empty() || self.ring.unpublished() >= GIVE_BACK || self.ended
    }

    /// Whether frames are waiting. A hostile peer can make this `true` without a frame.
    #[must_use]
    pub fn has_records(&self) -> bool {
        !self.ring.is_empty()
    }

    /// Whether frames are waiting for which the peer has finished ringing.
    pub(crate) fn has_announced_records(&self) -> bool {
        self.ring.has_announced()
    }

    /// Publishes the core that this side runs on. Returns `true` if the peer was last seen on the same one. Then it cannot answer
    /// before this side sleeps.
    pub fn shares_core(&mut self, core: usize) -> bool {
        if self.core != core {
            self.core = core;
            self.sides.mine.store(Word::Core, core as u64 + 1);
        }
        self.sides.peer.load(Word::Core) == core as u64 + 1
    }

    /// The socket. Watch it for edges.
    #[must_use]
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.sides.socket.as_fd()
    }

    /// The bell, if the peer has one for this side. Watch it for input, and never read it.
    #[must_use]
    pub fn bell(&self) -> Option<BorrowedFd<'_>> {
        self.wake.as_ref().map(AsFd::as_fd)
    }

    #[cfg(all(test, not(loom)))]
    pub(super) fn loans(&self) -> &Loans {
        &self.loans
    }
}
