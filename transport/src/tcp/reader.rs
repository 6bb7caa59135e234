//! Splits a byte stream into frames.
//!
//! Bytes are read into the dispatcher's shared scratch buffer, and frames are parsed there. Complete small frames are
//! copied out. A large body is read directly into its final memory, and only the bytes of an incomplete frame stay with
//! the connection. So an idle connection owns no buffer.

use std::{io, mem};

use bytes::{Buf, Bytes, BytesMut};

use super::{
    Mode, Stream,
    direct::{Direct, Header, Held, Whole},
    lengths::{Found, Lengths, ReadLimits, find_lengths},
    sink::{Decision, Sink, Target},
};
use crate::{error::Error, frame::Body, proto::header::PREFIX};

/// How much to read at the start of a frame that follows a large body, bytes. Another large body is likely, and its
/// bytes would be copied once more if they came through the scratch buffer. This is enough for the prefix, the header
/// and most heads.
const LOOKAHEAD: usize = 4 << 10;
/// Bodies of at least this many bytes justify the second read that `LOOKAHEAD` may cause.
const LARGE_BODY: usize = 32 << 10;
/// Up to this many bytes are collected in the connection's own memory. A longer head gets its memory from the pool like
/// a body, so that it is counted. This is enough for the longest metadata of a call and a short message.
const GATHERED: usize = 96 << 10;

/// Why [`Reader::read`] stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadEnd {
    /// The socket is empty. An edge will announce more.
    Drained,
    /// The budget is used up. Read again, since no edge will come for the remaining bytes.
    Budget,
    /// The sink wants to decide about a body later. Read again after [`Reader::resume`] or [`Reader::refuse`], since no
    /// edge will come for the remaining bytes.
    Paused,
    /// There is no memory for the next bytes. Read again soon, since no edge will come for them.
    Starved,
    /// The peer has closed the stream.
    Eof {
        /// Whether it closed in the middle of a frame.
        mid_frame: bool,
    },
}

/// Reads the frames of one stream.
pub(crate) struct Reader {
    mode: Mode,
    limits: ReadLimits,
    /// The beginning of an incomplete frame; or, if `unread` is set, bytes that have not been parsed.
    pending: BytesMut,
    unread: bool,
    to_the_end: bool,
    /// Whether the last frame had a large body.
    bulk: bool,
    step: Step,
}

enum Step {
    /// At the start of a frame. `pending` holds less than the `need` bytes that reveal its lengths.
    Start {
        need: usize,
    },
    /// Collecting `Lengths::buffered_len` bytes in `pending`.
    Gather(Lengths),
    /// Receiving a large head or a body into memory of its own.
    Direct(Box<Direct>),
    Discard(Box<Held>),
    Paused(Box<Held>),
}

impl Reader {
    pub(crate) fn new(mode: Mode, limits: ReadLimits) -> Self {
        let (pending, step) = (BytesMut::new(), Step::Start { need: 1 });
        Self { mode, limits, pending, unread: false, to_the_end: false, bulk: false, step }
    }

    /// Adds bytes that were read from the stream earlier, because the handshake read beyond its last message. Call it
    /// before the first [`Reader::read`], and then call that without waiting for an edge.
    pub(crate) fn prepend(&mut self, bytes: &[u8]) {
        debug_assert!(self.unread || self.pending.is_empty(), "bytes are put before a frame that has begun");
        self.pending.extend_from_slice(bytes);
        self.unread = !self.pending.is_empty();
    }

    /// Call this when the event says that the peer has closed or that there is an error (`is_read_closed() ||
    /// is_error()`). From then on, a short read does not mean that the socket is empty. The module's documentation
    /// explains why.
    pub(crate) fn expect_end(&mut self) {
        self.to_the_end = true;
    }

    /// After [`Decision::Pause`], sets the memory for the waiting body. Then call [`Reader::read`]. Does nothing if no
    /// body waits.
    pub(crate) fn resume(&mut self, target: Target) {
        self.step = match mem::replace(&mut self.step, Step::Start { need: 1 }) {
            Step::Paused(held) => Step::Direct(Box::new(Direct::planned(*held, target))),
            other => other,
        };
    }

    /// After [`Decision::Pause`], throws the waiting body away. Then call [`Reader::read`].
    pub(crate) fn refuse(&mut self) {
        self.step = match mem::replace(&mut self.step, Step::Start { need: 1 }) {
            Step::Paused(held) => Step::Discard(held),
            other => other,
        };
    }

    /// Whether a body waits for [`Reader::resume`] or [`Reader::refuse`].
    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.step, Step::Paused(_))
    }

    /// Reads until the socket is empty, the stream ends, the sink pauses, or `budget` bytes have been read. `scratch`
    /// is the dispatcher's shared buffer of at least 64 KiB. Nothing stays in it.
    ///
    /// # Errors
    /// Errors of the stream and of the sink; [`Protocol`](crate::ErrorKind::Protocol) and
    /// [`Limit`](crate::ErrorKind::Limit) for bytes that the peer sent; and [`Invalid`](crate::ErrorKind::Invalid) for
    /// a target that is too short. The connection can't be used any more.
    #[inline(always)]
    pub(crate) fn read(
        &mut self,
        stream: &Stream,
        scratch: &mut [u8],
        budget: &mut usize,
        sink: &mut impl Sink,
    ) -> Result<ReadEnd, Error> {
        debug_assert!(!scratch.is_empty());
        if let Step::Direct(direct) = &self.step {
            direct.check()?;
        }
        if self.unread && !self.is_paused() {
            self.parse_unread(sink)?;
        }
        loop {
            if self.is_paused() {
                return Ok(ReadEnd::Paused);
            }
            if self.unread {
                return Ok(ReadEnd::Starved);
            }
            if *budget == 0 {
                return Ok(ReadEnd::Budget);
            }
            let (asked, result) = match &mut self.step {
                Step::Direct(direct) => {
                    if !direct.has_room(sink)? {
                        return Ok(ReadEnd::Starved);
                    }
                    let ahead = if direct.len < LARGE_BODY { scratch.len() } else { LOOKAHEAD.min(scratch.len()) };
                    direct.read(stream, &mut scratch[..ahead], *budget)
                }
                step => {
                    let cautious = self.bulk && matches!(step, Step::Start { .. });
                    let ahead = if cautious { LOOKAHEAD } else { usize::MAX };
                    let asked = scratch.len().min(*budget).min(ahead);
                    (asked, stream.read(&mut scratch[..asked]))
                }
            };
            let got = match result {
                Ok(0) => return Ok(ReadEnd::Eof { mid_frame: self.is_mid_frame() }),
                Ok(got) => got,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(ReadEnd::Drained),
                Err(e) => return Err(Error::from_io("reading from the connection", &e)),
            };
            *budget -= got;
            let taken = if self.is_mid_frame() { 0 } else { self.take_small(&scratch[..got], sink)? };
            if taken < got {
                let in_scratch = self.advance(got, sink)?;
                self.parse_scratch(&scratch[taken..in_scratch], sink)?;
            }
            // With bytes left that had no room, the next turn of the loop says so.
            if got < asked && !self.to_the_end && !self.is_paused() && !self.unread {
                return Ok(ReadEnd::Drained);
            }
        }
    }

    /// Whether the last frame had a large body.
    pub(crate) fn is_bulk(&self) -> bool {
        self.bulk
    }

    /// Bytes of memory that the unfinished frame occupies.
    pub(crate) fn held(&self) -> usize {
        match &self.step {
            Step::Direct(direct) => direct.held(),
            _ => self.pending.len(),
        }
    }

    /// Bytes of memory reserved for an incomplete frame.
    #[cfg(test)]
    pub(super) fn pending_capacity(&self) -> usize {
        self.pending.capacity()
    }

    /// Whether a frame has begun and is not complete.
    pub(crate) fn is_mid_frame(&self) -> bool {
        !matches!(self.step, Step::Start { .. }) || !self.pending.is_empty()
    }

    /// Counts `got` bytes that were read, first into the current part's own memory. Returns how many of them are in the
    /// scratch buffer.
    fn advance(&mut self, got: usize, sink: &mut impl Sink) -> Result<usize, Error> {
        let Step::Direct(direct) = &mut self.step else { return Ok(got) };
        let in_scratch = direct.advance(got);
        self.finish_direct(sink)?;
        Ok(in_scratch)
    }

    #[inline(never)]
    fn parse_scratch(&mut self, bytes: &[u8], sink: &mut impl Sink) -> Result<(), Error> {
        let used = self.parse(bytes, sink)?;
        if used < bytes.len() {
            self.pending = BytesMut::from(&bytes[used..]);
            self.unread = true;
        }
        Ok(())
    }

    /// Parses the bytes that were put back. After another pause, the rest stays where it is: copying it each time would
    /// take quadratic time for a sequence of paused frames.
    #[inline(never)]
    fn parse_unread(&mut self, sink: &mut impl Sink) -> Result<(), Error> {
        self.unread = false;
        let mut bytes = mem::take(&mut self.pending);
        let used = self.parse(&bytes, sink)?;
        if used < bytes.len() {
            bytes.advance(used);
            self.pending = bytes;
            self.unread = true;
        }
        Ok(())
    }

    /// Parses bytes, and returns how many were used. That is all of them, unless the sink paused or has no memory.
    fn parse(&mut self, bytes: &[u8], sink: &mut impl Sink) -> Result<usize, Error> {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            at += match &mut self.step {
                Step::Start { .. } if self.pending.is_empty() => match self.take_small(rest, sink)? {
                    0 => self.start(rest, sink)?,
                    taken => taken,
                },
                Step::Start { need } => {
                    let need = *need;
                    self.top_up(need, rest, sink)?
                }
                Step::Gather(lengths) => {
                    let lengths = *lengths;
                    self.gather(lengths, rest, sink)?
                }
                Step::Direct(direct) => {
                    let taken = direct.copy(rest, sink)?;
                    if taken == 0 {
                        break;
                    }
                    self.finish_direct(sink)?;
                    taken
                }
                Step::Discard(held) => {
                    let taken = held.body_len.min(rest.len() as u64);
                    held.body_len -= taken;
                    self.finish_discard(sink)?;
                    taken as usize
                }
                Step::Paused(_) => break,
            };
        }
        Ok(at)
    }

    /// Lets the sink take small frames. This is the common case.
    #[inline(always)]
    fn take_small(&mut self, bytes: &[u8], sink: &mut impl Sink) -> Result<usize, Error> {
        let taken =
            sink.take_small(&self.mode, bytes, self.limits.max_message.min(self.limits.max_head.into()) as usize)?;
        self.bulk &= taken == 0;
        Ok(taken)
    }

    /// Parses a frame from its first byte, with nothing pending.
    #[inline(never)]
    fn start(&mut self, bytes: &[u8], sink: &mut impl Sink) -> Result<usize, Error> {
        let lengths = match find_lengths(&self.mode, &self.limits, bytes, sink)? {
            Found::Frame(lengths) => lengths,
            Found::Need(need) => {
                self.pending.extend_from_slice(bytes);
                self.step = Step::Start { need };
                return Ok(bytes.len());
            }
        };
        let buffered_len = lengths.buffered_len();
        if bytes.len() < buffered_len && buffered_len > GATHERED {
            self.step = Step::Direct(Box::new(Direct::head(lengths)));
            return Ok(0);
        }
        if bytes.len() < buffered_len {
            self.pending = BytesMut::with_capacity(buffered_len);
            self.pending.extend_from_slice(bytes);
            self.step = Step::Gather(lengths);
            return Ok(bytes.len());
        }
        let header = &bytes[PREFIX.min(lengths.skip)..lengths.skip];
        let payload = crate::small::copy(&bytes[lengths.skip..buffered_len]);
        let beyond = self.take(header, payload, lengths, &bytes[buffered_len..], sink)?;
        Ok(buffered_len + beyond)
    }

    /// Adds bytes to a frame whose lengths are still unknown.
    #[inline(never)]
    fn top_up(&mut self, need: usize, bytes: &[u8], sink: &mut impl Sink) -> Result<usize, Error> {
        let missing = need.saturating_sub(self.pending.len());
        let wanted = match &self.mode {
            // Take exactly the prefix, then exactly the header, and never a byte beyond the frame.
            Mode::Native => missing,
            // A framer that looks for an end mark asks for one more byte each time. Double the bytes instead, so that
            // it does not scan them again for every byte.
            Mode::Foreign(_) => missing.max(self.pending.len()),
        };
        let added = wanted.min(bytes.len());
        self.pending.extend_from_slice(&bytes[..added]);
        if self.pending.len() < need {
            return Ok(added);
        }
        let lengths = match find_lengths(&self.mode, &self.limits, &self.pending, sink)? {
            Found::Frame(lengths) => lengths,
            Found::Need(need) => {
                self.step = Step::Start { need };
                return Ok(added);
            }
        };
        let buffered_len = lengths.buffered_len();
        if self.pending.len() < buffered_len && buffered_len <= GATHERED {
            self.pending.reserve(buffered_len - self.pending.len());
            self.step = Step::Gather(lengths);
            return Ok(added);
        }
        if self.pending.len() == buffered_len {
            return Ok(added + self.take_pending(lengths, &bytes[added..], sink)?);
        }
        self.step = match self.pending.len() {
            have if have < buffered_len => Step::Direct(Box::new(Direct::head(lengths))),
            // A foreign frame that ends before the bytes that revealed its end. Start over.
            _ => Step::Start { need: 1 },
        };
        self.pending.extend_from_slice(&bytes[added..]);
        self.parse_unread(sink)?;
        Ok(bytes.len())
    }

    /// Adds bytes to a frame whose lengths are known.
    #[inline(never)]
    fn gather(&mut self, lengths: Lengths, bytes: &[u8], sink: &mut impl Sink) -> Result<usize, Error> {
        let added = (lengths.buffered_len() - self.pending.len()).min(bytes.len());
        self.pending.extend_from_slice(&bytes[..added]);
        if self.pending.len() < lengths.buffered_len() {
            return Ok(added);
        }
        Ok(added + self.take_pending(lengths, &bytes[added..], sink)?)
    }

    fn take_pending(&mut self, lengths: Lengths, rest: &[u8], sink: &mut impl Sink) -> Result<usize, Error> {
        let payload = mem::take(&mut self.pending).freeze();
        self.take_gathered(payload, lengths, rest, sink)
    }

    fn take_gathered(
        &mut self,
        mut payload: Bytes,
        lengths: Lengths,
        rest: &[u8],
        sink: &mut impl Sink,
    ) -> Result<usize, Error> {
        let header = Header::new(&payload[PREFIX.min(lengths.skip)..lengths.skip]);
        payload.advance(lengths.skip);
        self.take(header.as_slice(), payload, lengths, rest, sink)
    }

    /// Delivers a frame, or starts to receive its body. Returns how many bytes of `rest` (which follows `payload`) it
    /// used.
    #[inline(never)]
    fn take(
        &mut self,
        header: &[u8],
        mut payload: Bytes,
        lengths: Lengths,
        rest: &[u8],
        sink: &mut impl Sink,
    ) -> Result<usize, Error> {
        self.step = Step::Start { need: 1 };
        self.bulk = lengths.body >= LARGE_BODY as u64;
        if !lengths.direct {
            let head = payload.split_to(lengths.head);
            sink.on_frame(header, head, payload.into())?;
            return Ok(0);
        }
        if lengths.skipped {
            sink.on_frame(header, payload, Body::Empty)?;
            let held = Held { header: Header::new(header), head: Bytes::new(), body_len: lengths.body };
            self.step = Step::Discard(Box::new(held));
            return Ok(0);
        }
        let decision = sink.place(header, &payload, lengths.body)?;
        let held = Held { header: Header::new(header), head: payload, body_len: lengths.body };
        let mut direct = match decision {
            Decision::Pause => {
                self.step = Step::Paused(Box::new(held));
                return Ok(0);
            }
            Decision::Discard => {
                self.step = Step::Discard(Box::new(held));
                return Ok(0);
            }
            Decision::Into(target) => Direct::planned(held, target),
            Decision::Pool => Direct::pooled(held),
        };
        direct.check()?;
        let taken = direct.copy(rest, sink)?;
        if direct.is_whole() {
            self.deliver(direct, sink)?;
        } else {
            self.step = Step::Direct(Box::new(direct));
        }
        Ok(taken)
    }

    #[inline(never)]
    fn finish_direct(&mut self, sink: &mut impl Sink) -> Result<(), Error> {
        if matches!(&self.step, Step::Direct(direct) if direct.is_whole()) {
            if let Step::Direct(direct) = mem::replace(&mut self.step, Step::Start { need: 1 }) {
                self.deliver(*direct, sink)?;
            }
        }
        Ok(())
    }

    fn deliver(&mut self, direct: Direct, sink: &mut impl Sink) -> Result<(), Error> {
        match direct.finish() {
            Whole::Head(head, lengths) => self.take_gathered(head, lengths, &[], sink).map(drop),
            Whole::Body(held, body) => sink.on_frame(held.header.as_slice(), held.head, body),
        }
    }

    #[inline(never)]
    fn finish_discard(&mut self, sink: &mut impl Sink) -> Result<(), Error> {
        if matches!(&self.step, Step::Discard(held) if held.body_len == 0) {
            if let Step::Discard(held) = mem::replace(&mut self.step, Step::Start { need: 1 }) {
                sink.on_discarded(held.header.as_slice(), held.head)?;
            }
        }
        Ok(())
    }
}
