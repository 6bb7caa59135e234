//! Splits a byte stream into frames.
//!
//! Bytes are read into the dispatcher's shared scratch buffer, and frames are parsed there. Complete small frames are
//! copied out. A large body is read directly into its final memory, and only the bytes of an incomplete frame stay with
//! the connection. So an idle connection owns no buffer.

use std::{
    io::{self, IoSliceMut},
    mem,
    ops::ControlFlow::{self, Break, Continue},
};

use bytes::{Buf, Bytes, BytesMut};

use super::{
    Mode, Stream,
    sink::{Destination, Sink},
};
use crate::{
    Body, Error, ErrorKind, Frame, RecvBuf, Result,
    buffer::Target,
    framing::{Cut, Framer},
    memory::{LARGE, keep},
    proto::header::{PREFIX, decode_prefix},
    small,
};

/// Bodies of at least this many bytes are read directly into memory that the [`Sink`] chooses. Shorter ones are copied
/// together with their head, which costs less than choosing memory for them, unless they must begin on a page.
const DIRECT_BODY: u64 = LARGE as u64;
/// How much to read at the start of a frame that follows a large body, bytes. Another large body is likely, and its
/// bytes would be copied once more if they came through the scratch buffer. This is enough for the prefix, the header
/// and most heads.
const LOOKAHEAD: usize = 1 << 10;
/// Bodies of at least this many bytes justify the second read that `LOOKAHEAD` may cause.
const LARGE_BODY: usize = 32 << 10;
/// Up to this many bytes are collected in the connection's own memory. A longer head gets its memory from the pool like
/// a body, so that it is counted. This is enough for the longest metadata of a call and a short message.
const GATHERED: usize = 96 << 10;
/// How many buffers of a list one read fills. The kernel takes 1,024 slices, and the last one is for what follows the body.
const SLICES: usize = 1023;

/// Why [`Reader::read`] stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadEnd {
    /// The socket is empty. An edge will announce more.
    Drained,
    /// The budget is used up. Read again, since no edge will come for the remaining bytes.
    Budget,
    /// The sink wants to decide about a body later. Read again after [`Reader::resume`].
    Paused,
    /// There is no memory for the next bytes. Read again soon, since no edge will come for them.
    Starved,
    /// The peer has closed the stream.
    Eof {
        /// Whether it closed in the middle of a frame.
        mid_frame: bool,
    },
}

/// The largest head and the largest frame that a peer may send, bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadLimits {
    pub(crate) max_head: u32,
    pub(crate) max_message: u64,
}

/// Reads the frames of one stream.
pub(crate) struct Reader {
    mode: Mode,
    limits: ReadLimits,
    /// The lower of both limits.
    longest_head: u32,
    /// Bytes that were read, and that the step could not take yet.
    pub(super) pending: BytesMut,
    /// The lengths of the next frame are known when so many bytes are pending.
    need: usize,
    /// Set this when an event says that the peer has closed. From then on, a short read does not mean that the socket is
    /// empty. The module's documentation explains why.
    pub(crate) expects_end: bool,
    /// The last frame had a large body.
    pub(crate) is_bulk: bool,
    step: Step,
}

enum Step {
    /// Between two frames.
    Start,
    Fill(Box<Part>),
    /// The body behind this head arrives in memory of the application.
    Into(Box<(Bytes, Target)>),
    /// The body of this length, behind this head, has no memory before [`Reader::resume`].
    Paused(Box<(Bytes, u64)>),
    /// So many bytes of a body are still to be thrown away.
    Discard(u64),
}

#[derive(Clone, Copy)]
struct Lengths {
    head: usize,
    /// The body, unless it is copied together with the head.
    rest: u64,
}

/// A part of a frame that arrives in memory of its own.
struct Part {
    what: What,
    buf: RecvBuf,
    len: usize,
    filled: usize,
}

enum What {
    First(Lengths),
    /// The body behind this head, in memory that the sink enlarges.
    Pooled(Bytes),
}

impl Reader {
    /// `ahead` are the bytes that the handshake has read beyond its last message. No edge announces them.
    pub(crate) fn new(mode: Mode, mut limits: ReadLimits, ahead: &[u8]) -> Self {
        // A length that this machine can't address is refused, whatever the limit.
        limits.max_message = limits.max_message.min(isize::MAX as u64);
        let longest_head = limits.max_message.min(limits.max_head.into()) as u32;
        Self {
            mode,
            limits,
            longest_head,
            pending: ahead.into(),
            need: 0,
            expects_end: false,
            is_bulk: false,
            step: Step::Start,
        }
    }

    /// After [`Destination::Later`], sets the memory for the body, or throws the body away. Then call [`Reader::read`].
    pub(crate) fn resume(&mut self, target: Option<Target>) {
        self.step = match (mem::replace(&mut self.step, Step::Start), target) {
            (Step::Paused(paused), Some(target)) => Step::Into(Box::new((paused.0, target))),
            (Step::Paused(paused), None) => Step::Discard(paused.1),
            (other, _) => other,
        };
    }

    /// Throws away the rest of the body that waits for memory of the sink, if `is_hopeless` says so of its length. Returns the
    /// frame's head and that length.
    pub(crate) fn skip_body_if(&mut self, is_hopeless: impl FnOnce(usize) -> bool) -> Option<(Bytes, usize)> {
        let Step::Fill(part) = &self.step else { return None };
        let What::Pooled(head) = &part.what else { return None };
        let (skipped, left) = (is_hopeless(part.len).then(|| (head.clone(), part.len))?, part.len - part.filled);
        self.step = Step::Discard(left as u64);
        Some(skipped)
    }

    /// Reads until the socket is empty, the stream ends, the sink pauses, or `budget` bytes have been read. Nothing stays in
    /// `scratch`.
    #[inline]
    pub(crate) fn read(
        &mut self,
        stream: &Stream,
        scratch: &mut [u8],
        budget: &mut usize,
        sink: &mut impl Sink,
    ) -> Result<ReadEnd> {
        if self.is_stuck() {
            self.parse_pending(&[], sink)?;
        }
        let mut is_empty = false;
        loop {
            let (asked, got);
            if self.is_mid_frame() {
                match self.read_rest(stream, scratch, if is_empty { None } else { Some(*budget) }, sink)? {
                    Continue(read) => (asked, got) = read,
                    Break(end) => return Ok(end),
                }
            } else if is_empty {
                return Ok(ReadEnd::Drained);
            } else {
                asked = scratch.len().min(if self.is_bulk { LOOKAHEAD.min(*budget) } else { *budget });
                if asked == 0 {
                    return Ok(ReadEnd::Budget);
                }
                match received(stream.read(&mut scratch[..asked]), false)? {
                    Continue(read) => got = read,
                    Break(end) => return Ok(end),
                }
                self.parse_new(&scratch[..got], sink)?;
            }
            *budget -= got;
            is_empty = got < asked && !self.expects_end;
        }
    }

    /// Reads once inside a frame, and returns how many bytes it asked for and got. There is no `budget` if the socket is empty.
    #[inline(never)]
    fn read_rest(
        &mut self,
        stream: &Stream,
        scratch: &mut [u8],
        budget: Option<usize>,
        sink: &mut impl Sink,
    ) -> Result<ControlFlow<ReadEnd, (usize, usize)>> {
        // The same call reads what follows the part.
        let ahead = |len| if len < LARGE_BODY { usize::MAX } else { LOOKAHEAD };
        let (read, own, spare) = match (self.is_stuck(), &mut self.step, budget) {
            (_, Step::Paused(_), _) => return Ok(Break(ReadEnd::Paused)),
            (true, ..) => return Ok(Break(ReadEnd::Starved)),
            (.., None) => return Ok(Break(ReadEnd::Drained)),
            (.., Some(0)) => return Ok(Break(ReadEnd::Budget)),
            (_, Step::Into(into), Some(budget)) if into.1.is_list() => {
                let (ahead, mut missing) = (ahead(into.1.len()), into.1.missing());
                let slices = missing.slices(budget).take(SLICES).chain([&mut [][..]]);
                let mut slices: Vec<_> = slices.map(IoSliceMut::new).collect();
                let ahead = match slices.len() - 1 {
                    // The list was taken back, so the body passes through `scratch`.
                    0 => usize::MAX,
                    SLICES => 0,
                    _ => ahead,
                };
                read_into(stream, &mut slices, scratch, ahead, budget)
            }
            (_, step, Some(budget)) => {
                let mut missing = None;
                let (ahead, direct) = match step {
                    Step::Into(into) => (
                        ahead(into.1.len()),
                        missing.insert(into.1.missing()).slices(budget).next().unwrap_or_default(),
                    ),
                    Step::Fill(part) => {
                        if !part.has_room(sink)? {
                            return Ok(Break(ReadEnd::Starved));
                        }
                        (if part.buf.len() < part.len { 0 } else { ahead(part.len) }, part.missing(budget))
                    }
                    _ => (usize::MAX, &mut [][..]),
                };
                read_into(stream, &mut [direct, &mut []].map(IoSliceMut::new), scratch, ahead, budget)
            }
        };
        let read = received(read, true)?;
        if let Continue(got) = read {
            self.advance(got.min(own), sink)?;
            let bytes = self.parse_pending(&scratch[..got.saturating_sub(own)], sink)?;
            self.parse_new(bytes, sink)?;
        }
        Ok(read.map_continue(|got| (own + spare, got)))
    }

    #[inline]
    fn parse_new(&mut self, bytes: &[u8], sink: &mut impl Sink) -> Result<()> {
        if let rest @ [_, ..] = self.parse(bytes, sink)? {
            self.pending = rest.into();
        }
        Ok(())
    }

    /// Bytes of memory that the unfinished frame occupies.
    pub(crate) fn held(&self) -> usize {
        match &self.step {
            Step::Fill(part) => part.buf.len() + if let What::Pooled(head) = &part.what { head.len() } else { 0 },
            Step::Into(into) => into.0.len() + into.1.len(),
            _ => self.pending.len(),
        }
    }

    /// Returns true if a frame has begun and is not complete.
    #[inline]
    pub(crate) fn is_mid_frame(&self) -> bool {
        !matches!(self.step, Step::Start) || !self.pending.is_empty()
    }

    /// Returns true if pending bytes wait for something else than further bytes.
    #[inline]
    fn is_stuck(&self) -> bool {
        !self.pending.is_empty() && self.pending.len() >= self.need
    }

    /// Parses the pending bytes, with as few of `bytes` as they need. Returns the others.
    #[inline(never)]
    fn parse_pending<'a>(&mut self, mut bytes: &'a [u8], sink: &mut impl Sink) -> Result<&'a [u8]> {
        while !self.pending.is_empty() {
            // A framer that looks for an end mark asks for one more byte each time. It must not scan all again for each.
            let added = self.need.max(self.pending.len()).min(bytes.len());
            self.pending.extend_from_slice(&bytes[..added]);
            if self.is_stuck() {
                let mut pending = mem::take(&mut self.pending);
                self.need = 0;
                let left = self.parse(&pending, sink)?.len();
                if left <= added {
                    self.need = 0;
                    return Ok(&bytes[added - left..]);
                }
                // The rest stays where it is: a copy after each of many pauses would take quadratic time.
                pending.advance(pending.len() - left);
                self.pending = pending;
            }
            bytes = &bytes[added..];
            if bytes.is_empty() {
                break;
            }
        }
        Ok(bytes)
    }

    /// Takes bytes until lengths are incomplete, or the sink pauses or has no memory. Returns the rest.
    #[inline(never)]
    fn parse<'a>(&mut self, mut bytes: &'a [u8], sink: &mut impl Sink) -> Result<&'a [u8]> {
        // A copy of some of the bytes, and how many follow it.
        let mut run: Option<(Bytes, usize)> = None;
        while !bytes.is_empty() {
            if !matches!(self.step, Step::Start) {
                match self.go_on(bytes, sink)? {
                    0 => break,
                    taken => bytes = &bytes[taken..],
                }
                continue;
            }
            let cut = match &self.mode {
                Mode::Native => self.limits.cut(&mut bytes, sink)?,
                Mode::Foreign(framer) => framer.cut(bytes),
            };
            let head = match cut {
                Cut::Frame { head, body: 0 } if head.wrapping_sub(1) < bytes.len().min(self.longest_head as usize) => {
                    head
                }
                cut => match self.begin(cut, bytes, sink)? {
                    None => break,
                    Some(rest) => {
                        bytes = rest;
                        continue;
                    }
                },
            };
            self.is_bulk = false;
            let (run, behind) = match &mut run {
                None if head == bytes.len() => return sink.on_head(small::copy(bytes)).map(|()| &[][..]),
                Some(run) if bytes.len() - head >= run.1 => run,
                run => {
                    let (first, behind) = bytes.split_at(small::run_len(head, bytes.len()));
                    run.insert((small::copy(first), behind.len()))
                }
            };
            let at = run.len() + *behind - bytes.len();
            sink.on_head(small::cut(run, at..at + head, at + head))?;
            bytes = &bytes[head..];
            if let (Mode::Foreign(framer), 1..) = (&self.mode, run.len()) {
                bytes = cut_run(&**framer, self.longest_head as usize, bytes, run, sink)?;
            }
        }
        Ok(bytes)
    }

    /// Begins any frame, and checks the limits before any memory is taken. Returns the bytes that it has left, or `None` if they
    /// do not tell the lengths yet.
    #[inline(never)]
    fn begin<'a>(&mut self, cut: Cut, bytes: &'a [u8], sink: &mut impl Sink) -> Result<Option<&'a [u8]>> {
        let ReadLimits { max_head, max_message } = self.limits;
        let (head, body) = match (cut, &self.mode) {
            (Cut::Bad(text), _) => return Err(Error::new(ErrorKind::Protocol, text)),
            (Cut::NeedMore(need), mode) => {
                self.need = need.max(bytes.len() + 1);
                let head = if matches!(mode, Mode::Native) { 0 } else { self.need };
                return check("head of at least", head as u64, max_head.into()).map(|()| None);
            }
            (Cut::Frame { head: 0, .. }, Mode::Foreign(framer)) => {
                let text = format!("the {} framer returned a frame without a head", framer.name());
                return Err(Error::new(ErrorKind::Protocol, text));
            }
            (Cut::Frame { head, body }, _) => (head, body),
        };
        let len = body.saturating_add(head as u64);
        if len > max_message && !matches!(&self.mode, Mode::Foreign(framer) if framer.skips_large()) {
            return Err(too_long("message of", len, max_message));
        }
        check("head of at least", head as u64, max_head.into())?;
        let is_apart = body >= DIRECT_BODY || keep::is_whole_pages(body) || len > max_message || sink.wants_plan();
        let (first, rest) = if is_apart { (head, body) } else { (head + body as usize, 0) };
        let lengths = Lengths { head, rest };
        let Some((whole, bytes)) = bytes.split_at_checked(first) else {
            self.step = Step::Fill(Part::new(What::First(lengths), first));
            return Ok(Some(bytes));
        };
        self.take(small::copy(whole), lengths, sink).map(|()| Some(bytes))
    }

    /// Delivers a frame whose `first` part has arrived, or chooses the step for the rest.
    fn take(&mut self, mut first: Bytes, Lengths { head, rest }: Lengths, sink: &mut impl Sink) -> Result<()> {
        self.is_bulk = rest >= LARGE_BODY as u64;
        if rest == 0 {
            return sink.on_frame(Frame::new(first.split_to(head), first));
        }
        self.step = Step::Discard(rest);
        if rest.saturating_add(head as u64) > self.limits.max_message {
            return sink.on_frame(first.into());
        }
        self.step = match sink.place(&first, rest)? {
            Destination::Nowhere => return Ok(()),
            Destination::Later => Step::Paused(Box::new((first, rest))),
            Destination::Into(target) => Step::Into(Box::new((first, target))),
            Destination::Pool => Step::Fill(Part::new(What::Pooled(first), rest as usize)),
        };
        Ok(())
    }

    /// Takes bytes of a frame that has begun, and returns how many.
    #[inline(never)]
    fn go_on(&mut self, bytes: &[u8], sink: &mut impl Sink) -> Result<usize> {
        let mut taken = 0;
        if let Step::Discard(left) = self.step {
            taken = left.min(bytes.len() as u64) as usize;
            self.step = if left == taken as u64 { Step::Start } else { Step::Discard(left - taken as u64) };
        } else if let Step::Fill(part) = &mut self.step {
            if part.has_room(sink)? {
                let missing = part.missing(bytes.len());
                taken = missing.len();
                missing.copy_from_slice(&bytes[..taken]);
                self.advance(taken, sink)?;
            }
        } else if let Step::Into(into) = &mut self.step {
            taken = into.1.write(bytes);
            self.advance(0, sink)?;
        }
        Ok(taken)
    }

    /// Counts bytes that have come into the part's memory, and passes on a whole part.
    #[inline(never)]
    fn advance(&mut self, got: usize, sink: &mut impl Sink) -> Result<()> {
        let left = match &mut self.step {
            Step::Fill(part) => {
                part.filled += got;
                part.len - part.filled
            }
            Step::Into(into) => {
                into.1.advance(got);
                into.1.left()
            }
            _ => return Ok(()),
        };
        if left > 0 {
            return Ok(());
        }
        let part = match mem::replace(&mut self.step, Step::Start) {
            Step::Fill(part) => part,
            Step::Into(into) => return sink.on_frame(Frame { head: into.0, body: Body::arrived_in(into.1) }),
            _ => return Ok(()),
        };
        let Part { what, mut buf, len, .. } = *part;
        buf.truncate(len);
        match what {
            What::First(lengths) if lengths.rest > 0 => self.take(buf.freeze_unfinished(), lengths, sink),
            What::First(lengths) => self.take(buf.freeze(), lengths, sink),
            What::Pooled(head) => sink.on_frame(Frame { head, body: Body::Bytes(buf.freeze()) }),
        }
    }
}

/// Delivers the frames without a body that lie in `run`, which is a copy of the first `bytes`. Returns the bytes behind them.
#[inline(never)]
fn cut_run<'a>(
    framer: &dyn Framer,
    longest: usize,
    mut bytes: &'a [u8],
    run: &mut Bytes,
    sink: &mut impl Sink,
) -> Result<&'a [u8]> {
    sink.on_heads(std::iter::from_fn(|| match (!run.is_empty()).then(|| framer.cut(bytes))? {
        Cut::Frame { head, body: 0 } if head.wrapping_sub(1) < run.len() && head <= longest => {
            bytes = &bytes[head..];
            Some(small::cut(run, 0..head, head))
        }
        _ => None,
    }))?;
    Ok(bytes)
}

/// Reads into `slices`. Up to `ahead` bytes of `scratch` take the place of the last one, which is empty. Also returns how many bytes it
/// has asked for in the other slices, and in `scratch`.
#[inline]
fn read_into<'a>(
    stream: &Stream,
    slices: &mut [IoSliceMut<'a>],
    scratch: &'a mut [u8],
    ahead: usize,
    budget: usize,
) -> (std::io::Result<usize>, usize, usize) {
    let own: usize = slices.iter().map(|slice| slice.len()).sum();
    let spare = ahead.min(budget - own).min(scratch.len());
    slices[slices.len() - 1] = IoSliceMut::new(&mut scratch[..spare]);
    (stream.read_vectored(slices), own, spare)
}

impl ReadLimits {
    /// Does for ucrpc's own format what a framer does for others, and skips the header.
    #[inline]
    fn cut(&self, bytes: &mut &[u8], sink: &mut impl Sink) -> Result<Cut> {
        let Some((prefix, rest)) = bytes.split_first_chunk() else { return Ok(Cut::NeedMore(PREFIX)) };
        let (header_len, len) = decode_prefix(*prefix)?;
        check("message of", len, self.max_message)?;
        let Some((header, rest)) = rest.split_at_checked(header_len) else {
            return Ok(Cut::NeedMore(PREFIX + header_len));
        };
        *bytes = rest;
        let head = sink.on_header(header, len)?;
        Ok(match len.checked_sub(head) {
            Some(body) => Cut::Frame { head: head as usize, body },
            None => Cut::Bad("a head that is longer than its frame".into()),
        })
    }
}

impl Part {
    fn new(what: What, len: usize) -> Box<Self> {
        Box::new(Self { what, buf: BytesMut::new().into(), len, filled: 0 })
    }

    /// Makes sure that there is memory for the next byte. Returns `false` if there is none now.
    fn has_room(&mut self, sink: &mut dyn Sink) -> Result<bool> {
        match (&self.what, &mut self.buf) {
            (_, buf) if self.filled < buf.len() => Ok(true),
            (What::First(_), RecvBuf::Bytes(buf)) if self.len <= GATHERED => {
                // Pages are touched only as bytes come.
                buf.reserve(self.len - self.filled);
                buf.resize(self.len.min(4 * self.filled.max(LOOKAHEAD)), 0);
                Ok(true)
            }
            (what, buf) => sink.grow(buf, self.len, matches!(what, What::Pooled(_))),
        }
    }

    /// The memory for bytes that have not arrived yet, but for no more than `most`.
    #[inline]
    fn missing(&mut self, most: usize) -> &mut [u8] {
        let end = self.buf.len().min(self.len).min(self.filled.saturating_add(most));
        &mut self.buf.as_mut_slice()[self.filled..end]
    }
}

#[inline]
fn received(result: io::Result<usize>, mid_frame: bool) -> Result<ControlFlow<ReadEnd, usize>> {
    match result {
        Ok(0) => Ok(Break(ReadEnd::Eof { mid_frame })),
        Ok(got) => Ok(Continue(got)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Break(ReadEnd::Drained)),
        Err(error) => Err(Error::from_io("reading from the connection", &error)),
    }
}

#[inline]
fn check(what: &str, len: u64, limit: u64) -> Result<()> {
    if len <= limit { Ok(()) } else { Err(too_long(what, len, limit)) }
}

#[cold]
fn too_long(what: &str, len: u64, limit: u64) -> Error {
    Error::new(ErrorKind::Limit, format!("a {what} {len} bytes: the limit is {limit}"))
}
