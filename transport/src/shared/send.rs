//! Sending: frame numbers, credit, and the sending half of a stream connection, which the application's threads may use
//! directly.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    Error, ErrorKind, Result,
    event::poller::Key,
    gather::LARGE,
    lock::{Mutex, MutexGuard},
    os::TcpInfo,
    outcome::Completion,
    proto::{
        connection::Sending,
        header::{Credit, FrameHeader, MAX_HEADER, encode_prefix},
    },
    queue::Receiver,
    shared::{
        connection::{self, Copied, Direct, Outgoing, Shared},
        lag::Lag,
        pieces::Pieces,
    },
    tcp::{Stream, Writer},
};

/// How much one connection may send in one turn.
pub(crate) struct Budget {
    pub(crate) bytes: usize,
    pub(crate) frames: usize,
}

impl Budget {
    #[inline]
    pub(crate) fn of(shared: &Shared) -> Self {
        let config = &shared.dispatcher.config;
        Self { bytes: config.turn_bytes.max(1), frames: config.turn_frames.max(1) }
    }

    #[inline]
    pub(crate) fn is_spent(&self) -> bool {
        self.bytes == 0 || self.frames == 0
    }

    #[inline]
    pub(crate) fn spend(&mut self, bytes: u64) {
        self.spend_many(Credit { messages: 1, bytes });
    }

    #[inline]
    pub(crate) fn spend_many(&mut self, Credit { messages, bytes }: Credit) {
        self.frames -= messages as usize;
        self.bytes = self.bytes.saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX));
    }
}

/// Takes frames from the queue as far as credit allows. Each connection has one, next to its wire's sender.
pub(crate) struct Numbering {
    pub(crate) proto: Sending,
    /// A frame that was taken from the queue and had no credit. It is sent first.
    stalled: Option<Outgoing>,
    /// Frames wait as if they had no credit. `link/probes.rs` has the reason.
    pub(crate) is_held: bool,
    pub(crate) lag: Lag,
}

impl Numbering {
    pub(crate) fn new(peer: Key, credit: Option<Credit>) -> Self {
        let proto = Sending::new((peer.index, peer.generation), credit);
        Self { proto, stalled: None, is_held: false, lag: Lag::default() }
    }

    /// Takes the next frame for which there is credit.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Limit`] for a frame that was queued before the peer's limits were known, and exceeds them.
    #[inline]
    pub(crate) fn next(&mut self, queue: &mut Receiver<Outgoing>, shared: &Shared) -> Result<Option<Outgoing>> {
        let was_stalled = self.stalled.is_some();
        let next = if was_stalled { self.stalled.take() } else { queue.pop() };
        let Some(mut out) = next else { return Ok(None) };
        let mut len = out.frame.len();
        if len == 0 {
            // In a byte stream, it keeps the place of small writes, or it is the end.
            if let Some(piece) = shared.pieces.get().and_then(Pieces::take) {
                (len, out.frame) = (piece.len(), piece);
            }
        }
        if let Some(error) = connection::too_large(shared, &out.frame, len) {
            return Err(error);
        }
        if self.admit(shared, len) {
            return Ok(Some(out));
        }
        if !was_stalled && !self.waits_for_reads(shared, len) {
            shared.counters.credit_stalls.add_shared(1);
        }
        self.stalled = Some(out);
        Ok(None)
    }

    /// Takes the credit for a frame and counts it, unless another one waits for credit. On a stream several threads do this,
    /// each under the same lock.
    #[inline(always)]
    pub(crate) fn admit(&mut self, shared: &Shared, bytes: u64) -> bool {
        let is_next = self.stalled.is_none() && !self.is_held && !self.waits_for_reads(shared, bytes);
        let goes = is_next && self.proto.take_credit(bytes);
        if goes {
            shared.counters.frames_sent.add(1);
            shared.counters.bytes_sent.add(bytes);
        }
        goes
    }

    #[inline(always)]
    fn waits_for_reads(&self, shared: &Shared, bytes: u64) -> bool {
        bytes >= LARGE as u64 && self.lag.holds_large_frames(shared.counters.bytes_sent.get())
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    /// Drops the frame that waits for credit, because the connection has ended.
    pub(crate) fn drop_stalled(&mut self) {
        self.stalled = None;
    }
}

/// Bytes of control frames that may pile up behind one that the peer has not read. The send queue bounds data, and the peer's
/// own data bounds credit, but only this limit bounds answers to PINGs.
const MAX_UNREAD_CONTROL: u64 = 1 << 20;

/// The writer collects this many bytes of small frames, until a system call is worth it.
const GATHER: u64 = 64 << 10;

/// The same for large frames, which it does not copy. More would leave the processor's caches before the kernel reads them.
const GATHER_LARGE: u64 = 512 << 10;

/// How many bytes may share a write with a frame of `len` bytes.
#[inline]
pub(crate) fn batch_limit(len: u64) -> u64 {
    if len < LARGE as u64 { GATHER } else { GATHER_LARGE }
}

/// The sending half of a stream connection. It has a lock, because the application's threads may use it directly.
pub(crate) struct SendHalf {
    pub(crate) numbering: Numbering,
    pub(crate) writer: Writer,
    /// The length of the last frame from the send queue.
    pub(crate) last_queued_len: u64,
    stream: Arc<Stream>,
    native: bool,
    /// Completions of frames that the kernel has not taken yet, and where those end in the stream.
    waiting: VecDeque<(u64, Completion)>,
    /// Where an unread control frame ends, and the bytes of those behind it.
    controls: (u64, u64),
    /// The connection has ended. Frames put here would neither be sent nor complete.
    closed: bool,
    /// A caller's write has taken the error of a reset from the socket, which now looks as if the peer had closed it in order.
    pub(crate) was_reset: bool,
}

impl SendHalf {
    pub(crate) fn new(numbering: Numbering, stream: Arc<Stream>, native: bool) -> Self {
        let (writer, waiting) = Default::default();
        Self {
            numbering,
            writer,
            last_queued_len: 0,
            stream,
            native,
            waiting,
            controls: (0, 0),
            closed: false,
            was_reset: false,
        }
    }

    /// Puts a data frame into the writer.
    #[inline]
    pub(crate) fn push(&mut self, Outgoing { frame, done }: Outgoing, credit: Option<Credit>) {
        if self.native {
            let body = frame.body.len();
            // Credit makes the header longer, and the body of a large frame is then copied fast if it begins a page.
            let credit = credit.or_else(|| (body >= LARGE as u64).then(Credit::default));
            let header = self.numbering.proto.header((body > 0).then_some(frame.head.len()), credit);
            self.put_header(&header, frame.len());
        }
        self.writer.push(frame);
        if let Some(done) = done {
            self.waiting.push_back((self.writer.queued, done));
        }
    }

    /// Takes the credit for a small frame, if the writer has room for it.
    #[inline]
    pub(crate) fn admit_small(&mut self, shared: &Shared, head: &[u8]) -> bool {
        self.writer.pending() < GATHER && self.numbering.admit(shared, head.len() as u64)
    }

    /// Puts a copy of a frame without a body into the writer.
    #[inline(always)]
    pub(crate) fn push_small(&mut self, head: &[u8], credit: Option<Credit>) {
        if self.native {
            let header = self.numbering.proto.header(None, credit);
            self.put_header(&header, head.len() as u64);
        }
        self.writer.copy(head);
    }

    /// Writes such a frame at once. Nothing may be pending.
    #[inline]
    pub(crate) fn write_small(&mut self, head: &[u8], credit: Option<Credit>) -> Result<()> {
        if !self.native {
            return self.writer.write(&self.stream, head);
        }
        self.push_small(head, credit);
        self.flush().map(drop)
    }

    /// Returns true if a caller's frame would overtake no other. The phase must be checked under the lock, because whoever begins the
    /// close handshake or ends the connection counts the sent frames under it.
    #[inline]
    fn is_next(&self, shared: &Shared) -> bool {
        shared.is_open() && !self.closed && shared.queue.is_empty()
    }

    /// Writes on a caller's thread. What is left goes when the socket becomes writable. The dispatcher finds an error again.
    #[inline(never)]
    fn write_for_caller(&mut self, shared: &Shared, write: impl FnOnce(&mut Self) -> Result<()>) {
        shared.counters.written_by_caller.add(1);
        if let Err(error) = write(self) {
            self.was_reset |= error.os_error() != Some(libc::EPIPE);
            shared.announce();
        }
    }

    /// Begins a frame of `len` bytes in ucrpc's own format.
    #[inline(never)]
    fn put_header(&mut self, header: &FrameHeader, len: u64) {
        let mut bytes = [0; MAX_HEADER];
        let header_len = header.encode(&mut bytes);
        self.writer.copy(&encode_prefix(header_len, len));
        self.writer.copy(&bytes[..header_len]);
    }

    /// Sends a control frame. It overtakes the send queue, and waits for what the writer has: a batch and one frame.
    pub(crate) fn control(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<()> {
        let before = self.writer.pending();
        self.put_header(header, payload.len() as u64);
        self.writer.copy(payload);
        self.controls.1 += self.writer.pending() - before;
        if self.writer.written >= self.controls.0 {
            self.controls = (self.writer.queued, 0);
        } else if self.controls.1 > MAX_UNREAD_CONTROL {
            return Err(Error::new(ErrorKind::Limit, "the peer does not read the answers that it asks for"));
        }
        // Otherwise an edge or the end of the turn sends it.
        if before == 0 { self.flush().map(drop) } else { Ok(()) }
    }

    /// Writes until the kernel takes no more, and completes the frames that it has taken. Returns true if those were all.
    pub(crate) fn flush(&mut self) -> Result<bool> {
        let is_done = self.writer.flush(|slices| self.stream.write_vectored(slices))?;
        self.after_write(is_done)
    }

    /// Does the same without holding the lock during the system call, so that callers can add frames meanwhile. Returns true if they
    /// have, and the socket has room for those. Only the thread that runs the loop may call this.
    pub(crate) fn flush_unlocked(lock: &Mutex<Self>, mut half: MutexGuard<'_, Self>, stream: &Stream) -> Result<bool> {
        if half.writer.pending() == 0 {
            return half.flush().map(|_| false);
        }
        let mut batch = half.writer.split();
        drop(half);
        let written = batch.flush(|slices| stream.write_vectored(slices));
        let mut half = lock.lock();
        half.writer.rejoin(batch);
        Ok(half.after_write(written?)? && half.writer.pending() > 0)
    }

    fn after_write(&mut self, is_done: bool) -> Result<bool> {
        while self.waiting.front().is_some_and(|(end, _)| *end <= self.writer.written) {
            self.waiting.pop_front().into_iter().for_each(|(_, done)| done.complete(Ok(())));
        }
        // TLS may have taken more than the kernel.
        Ok(is_done && self.stream.flush().map_err(|e| Error::from_io("writing", &e))?)
    }

    /// The bytes that wait in the writer and in the kernel.
    pub(crate) fn unsent(&self) -> u64 {
        self.writer.pending() + TcpInfo::of(&*self.stream).bytes_unsent()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.writer.pending() == 0 && !self.numbering.is_stalled() && self.stream.is_flushed()
    }

    /// Drops everything that is not sent yet, and accepts nothing more.
    pub(crate) fn clear(&mut self) {
        self.closed = true;
        self.numbering.drop_stalled();
        self.waiting.clear();
        self.writer = Writer::default();
    }
}

/// Sends on the caller's own thread, if the transport allows that.
pub(crate) fn by_caller(shared: &Shared, outgoing: &mut Option<Outgoing>, len: u64) {
    // A forked child has a copy of the parent's socket, and must not use it.
    if let Some(direct) = shared.direct.get().filter(|_| !shared.dispatcher.is_left_behind()) {
        direct.send(shared, outgoing, len);
    }
}

/// The order is kept, because the dispatcher takes frames from the queue only while it holds the same lock.
impl Direct for Mutex<SendHalf> {
    fn send(&self, shared: &Shared, outgoing: &mut Option<Outgoing>, len: u64) {
        let Some(mut half) = self.try_lock() else { return };
        if !half.is_next(shared) || !half.is_idle() || !half.numbering.admit(shared, len) {
            return;
        }
        let Some(outgoing) = outgoing.take() else { return };
        half.push(outgoing, None);
        half.write_for_caller(shared, |half| half.flush().map(drop));
    }

    fn copy(&self, shared: &Shared, head: &[u8], more: bool) -> Copied {
        let Some(mut half) = self.try_lock() else { return Copied::No };
        if !half.is_next(shared) || !half.admit_small(shared, head) {
            return Copied::No;
        }
        let is_first = half.writer.pending() == 0;
        if is_first && !more {
            half.write_for_caller(shared, |half| half.write_small(head, None));
            return Copied::Yes;
        }
        half.push_small(head, None);
        if is_first { Copied::First } else { Copied::Yes }
    }

    fn write_copied(&self, shared: &Shared) -> bool {
        let Some(mut half) = self.try_lock() else { return false };
        let may_write = half.is_next(shared) && half.writer.has_only_copies();
        if may_write {
            half.write_for_caller(shared, |half| half.flush().map(drop));
        }
        may_write
    }

    fn write_burst(&self, shared: &Shared, heads: &mut dyn Iterator<Item = &[u8]>) -> usize {
        let Some(mut half) = self.try_lock() else { return 0 };
        let (mut heads, mut count) = (heads.peekable(), 0);
        while half.is_next(shared) && half.is_idle() {
            let before = count;
            while let Some(head) = heads.next_if(|head| half.admit_small(shared, head)) {
                half.push_small(head, None);
                count += 1;
            }
            if count == before {
                break;
            }
            half.write_for_caller(shared, |half| half.flush().map(drop));
        }
        count
    }

    fn unsent(&self) -> u64 {
        self.try_lock().map_or(0, |half| half.unsent())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConnectionConfig;
    use crate::DispatcherConfig;
    use crate::Frame;
    use crate::LocalDispatcher;
    use crate::proto::header::{PREFIX, decode_prefix};
    use crate::shared::connection::{DriverHalf, Phase};

    /// An open connection over a pair of sockets, without a driver.
    fn open(local: &LocalDispatcher) -> (crate::Connection, DriverHalf, Arc<Mutex<SendHalf>>, mio::net::UnixStream) {
        let (connection, half) = connection::pair(local.handle().shared, ConnectionConfig::default());
        let (ours, theirs) = mio::net::UnixStream::pair().expect("pair");
        let numbering = Numbering::new(Key { index: 1, generation: 1 }, None);
        let send = SendHalf::new(numbering, Arc::new(Stream::Unix(ours.into())), true);
        let send = Arc::new(Mutex::new(send));
        assert!(half.shared.direct.set(send.clone()).is_ok());
        half.shared.advance(Phase::Open);
        (connection.into(), half, send, theirs)
    }

    fn outgoing() -> Outgoing {
        Outgoing { frame: Frame::from(&b"frame"[..]), done: None }
    }

    #[test]
    fn the_header_of_a_large_frame_is_as_long_as_possible() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("dispatcher");
        for (body, header) in [(LARGE - 1, 20), (LARGE, MAX_HEADER)] {
            let (_connection, half, _send, mut theirs) = open(&local);
            let frame = Frame::new(&b"head"[..], vec![7; body]);
            by_caller(&half.shared, &mut Some(Outgoing { frame, done: None }), body as u64 + 4);
            let mut prefix = [0; PREFIX];
            std::io::Read::read_exact(&mut theirs, &mut prefix).expect("it was written");
            assert_eq!(decode_prefix(prefix), Ok((header, body as u64 + 4)));
        }
    }

    #[test]
    fn sending_after_the_end_returns_the_frame() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("dispatcher");
        let (_connection, half, send, _theirs) = open(&local);
        let mut first = Some(outgoing());
        by_caller(&half.shared, &mut first, 5);
        assert!(first.is_none());
        // The connection ends after the caller has checked the phase and before it takes the lock. A frame that it put
        // into the writer then would stay there and never complete.
        send.lock().clear();
        let mut late = Some(outgoing());
        by_caller(&half.shared, &mut late, 5);
        assert!(late.is_some() && matches!(send.copy(&half.shared, b"frame", true), Copied::No));
        assert_eq!(send.lock().flush(), Ok(true));
    }

    #[test]
    fn callers_copy_a_bounded_batch_and_overtake_no_queued_frame() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("dispatcher");
        let (connection, half, send, _theirs) = open(&local);
        let copy = || send.copy(&half.shared, &[7; 1000], true);
        assert!(matches!(copy(), Copied::First));
        assert!((0..100).any(|_| !matches!(copy(), Copied::Yes)));
        assert!((GATHER..GATHER + 1100).contains(&send.lock().writer.pending()));
        assert_eq!(send.lock().flush(), Ok(true));
        assert!(matches!(copy(), Copied::First));
        connection.sender().send_deferred(outgoing().frame).expect("room");
        assert!(matches!(copy(), Copied::No));
    }

    #[test]
    fn control_frames_pile_up_only_for_a_peer_that_does_not_read() {
        let local = LocalDispatcher::new(DispatcherConfig::default()).expect("dispatcher");
        let (_connection, _half, send, mut theirs) = open(&local);
        let (mut send, pong) = (send.lock(), FrameHeader::new(crate::proto::header::Kind::Pong, 1, 1, 0));
        // The writer is never empty, and three times the limit passes through it.
        for _ in 0..3 * MAX_UNREAD_CONTROL / 1024 {
            while send.writer.pending() < 500_000 {
                send.push(Outgoing { frame: vec![0; 10_000].into(), done: None }, None);
            }
            send.control(&pong, &[0; 1000]).expect("the peer reads");
            assert_eq!(send.flush(), Ok(false));
            std::io::Read::read_exact(&mut theirs, &mut [0; 4000]).expect("the socket is full");
        }
        let refused = (0..=MAX_UNREAD_CONTROL / 1024 + 1).find_map(|_| send.control(&pong, &[0; 1000]).err());
        assert_eq!(refused.map(|error| error.kind()), Some(ErrorKind::Limit));
    }
}
