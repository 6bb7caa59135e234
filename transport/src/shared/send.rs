//! Sending: frame numbers, credit, and the sending half of a stream connection, which the application's threads may use
//! directly.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, TryLockError},
};

use crate::{
    Result,
    event::poller::Key,
    gather::LARGE,
    proto::{
        connection::Sending,
        header::{Credit, FrameHeader, MAX_HEADER},
    },
    queue::Receiver,
    shared::{
        connection::{self, Outgoing, Phase, Shared},
        pieces::Pieces,
        sent::Completion,
    },
    tcp::{FlushEnd, Stream, Writer},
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
        self.frames -= 1;
        self.bytes = self.bytes.saturating_sub(usize::try_from(bytes).unwrap_or(usize::MAX));
    }
}

/// Takes frames from the queue as far as credit allows. Each connection has one, next to its wire's sender.
pub(crate) struct Numbering {
    pub(crate) proto: Sending,
    /// A frame that was taken from the queue and had no credit. It is sent first.
    stalled: Option<Outgoing>,
}

impl Numbering {
    pub(crate) fn new(peer: Key, credit: Option<Credit>) -> Self {
        Self { proto: Sending::new((peer.index, peer.generation), credit), stalled: None }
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
        if self.take_credit(len) {
            return Ok(Some(out));
        }
        if !was_stalled {
            shared.counters.credit_stalls.add_shared(1);
        }
        self.stalled = Some(out);
        Ok(None)
    }

    /// Takes the credit for a frame, unless another one waits for credit.
    #[inline]
    pub(crate) fn take_credit(&mut self, bytes: u64) -> bool {
        self.stalled.is_none() && self.proto.take_credit(bytes)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    /// Drops the frame that waits for credit, because the connection has ended.
    pub(crate) fn drop_stalled(&mut self) {
        self.stalled = None;
    }
}

/// The sending half of a stream connection. It has a lock, because the application's threads may use it directly.
pub(crate) struct SendHalf {
    pub(crate) numbering: Numbering,
    pub(crate) writer: Writer,
    pub(crate) stream: Arc<Stream>,
    native: bool,
    /// Completions of frames that the kernel has not taken yet, with the frames' numbers.
    waiting: VecDeque<(u64, Completion)>,
    put: u64,
    done: u64,
    /// The connection has ended. Frames put here would neither be sent nor complete.
    closed: bool,
}

impl SendHalf {
    pub(crate) fn new(numbering: Numbering, writer: Writer, stream: Arc<Stream>, native: bool) -> Self {
        Self { numbering, writer, stream, native, waiting: VecDeque::new(), put: 0, done: 0, closed: false }
    }

    /// Puts a data frame into the writer.
    #[inline]
    pub(crate) fn push(&mut self, mut out: Outgoing, credit: Option<Credit>) {
        let mut bytes = [0; MAX_HEADER];
        let len = self.register(&mut out, credit, &mut bytes);
        self.writer.push(&bytes[..len], out.frame.head, out.frame.body);
    }

    /// Writes a data frame at once. Nothing else may be queued. Queues what the kernel does not take.
    pub(crate) fn send_now(&mut self, mut out: Outgoing, credit: Option<Credit>) -> Result<FlushEnd> {
        let mut bytes = [0; MAX_HEADER];
        let len = self.register(&mut out, credit, &mut bytes);
        let end = self.writer.send_now(&self.stream, &bytes[..len], out.frame.head, out.frame.body)?;
        self.tell_done();
        Ok(end)
    }

    /// Copies a small data frame into the writer. Unless `more` follow, writes it.
    #[inline]
    pub(crate) fn send_small(&mut self, head: &[u8], credit: Option<Credit>, more: bool) -> Result<()> {
        self.put += 1;
        let mut bytes = [0; MAX_HEADER];
        let len = if self.native { self.numbering.proto.header(None, credit).encode(&mut bytes) } else { 0 };
        self.writer.send_small((!more).then_some(&self.stream), &bytes[..len], head)
    }

    /// Numbers a frame and keeps its completion. Returns the length of its header, which a foreign frame does not have.
    #[inline]
    fn register(&mut self, out: &mut Outgoing, credit: Option<Credit>, bytes: &mut [u8; MAX_HEADER]) -> usize {
        self.put += 1;
        if let Some(done) = out.done.take() {
            self.waiting.push_back((self.put, done));
        }
        if !self.native {
            return 0;
        }
        let body = out.frame.body.len();
        // Credit makes the header longer, and the body of a large frame is then copied fast if it begins a page.
        let credit = credit.or_else(|| (body >= LARGE as u64).then(Credit::default));
        self.numbering.proto.header((body > 0).then_some(out.frame.head.len()), credit).encode(bytes)
    }

    /// Puts a control frame into the writer, ahead of data.
    pub(crate) fn put_control(&mut self, header: FrameHeader, payload: &[u8]) {
        let mut bytes = [0; MAX_HEADER];
        let len = header.encode(&mut bytes);
        self.writer.push_front_control(&bytes[..len], payload);
    }

    /// Writes until the kernel takes no more, and completes the frames that it has taken.
    pub(crate) fn flush(&mut self) -> Result<FlushEnd> {
        let mut all = usize::MAX;
        let end = self.writer.flush(&self.stream, &mut all)?;
        self.tell_done();
        // TLS may have taken more than the kernel.
        let is_flushed =
            end != FlushEnd::Done || self.stream.flush().map_err(|e| crate::Error::from_io("writing", &e))?;
        Ok(if is_flushed { end } else { FlushEnd::WouldBlock })
    }

    fn tell_done(&mut self) {
        self.done += self.writer.frames_done();
        while self.waiting.front().is_some_and(|(number, _)| *number <= self.done) {
            if let Some((_, done)) = self.waiting.pop_front() {
                done.complete(Ok(()));
            }
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.writer.pending_bytes() == 0 && !self.numbering.is_stalled() && self.stream.is_flushed()
    }

    /// Drops everything that is not sent yet, and accepts nothing more.
    pub(crate) fn clear(&mut self) {
        self.closed = true;
        self.numbering.drop_stalled();
        self.waiting.clear();
        self.writer = Writer::new(&crate::tcp::Mode::Native);
    }
}

/// Sends on the caller's own thread, if the connection is an idle stream. The order is kept, because the dispatcher
/// takes frames from the queue only while it holds the same lock.
pub(crate) fn by_caller(shared: &connection::Shared, outgoing: &mut Option<Outgoing>, len: u64) {
    let Some(direct) = shared.direct.get() else { return };
    // A forked child has a copy of the parent's socket, and must not use it.
    if shared.dispatcher.is_left_behind() {
        return;
    }
    let mut half = match direct.try_lock() {
        Ok(half) => half,
        Err(TryLockError::WouldBlock | TryLockError::Poisoned(_)) => return,
    };
    // Check the phase under the lock. Whoever says goodbye or ends the connection counts the sent frames under
    // the same lock.
    let open = shared.phase() == Phase::Open && !half.closed;
    if !open || !shared.queue.is_empty() || !half.is_idle() || !half.numbering.take_credit(len) {
        return;
    }
    let Some(outgoing) = outgoing.take() else { return };
    count_sent(shared, len);
    shared.counters.written_by_caller.add(1);
    match half.send_now(outgoing, None) {
        // The rest is sent when the socket, which is now full, becomes writable.
        Ok(FlushEnd::Done | FlushEnd::WouldBlock) => {}
        // The dispatcher continues, or finds the error itself.
        Ok(FlushEnd::Budget) | Err(_) => {
            drop(half);
            shared.announce();
        }
    }
}

/// Counts a data frame. On a stream connection several threads send, but only one at a time, because each holds the
/// lock.
#[inline]
pub(crate) fn count_sent(shared: &Shared, len: u64) {
    shared.counters.frames_sent.add(1);
    shared.counters.bytes_sent.add(len);
}

/// Locks a send half. If a caller panicked while holding the lock, continuing is still the best choice.
#[inline]
pub(crate) fn lock(half: &Mutex<SendHalf>) -> std::sync::MutexGuard<'_, SendHalf> {
    half.lock().unwrap_or_else(|e| e.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConnectionConfig;
    use crate::DispatcherConfig;
    use crate::Frame;
    use crate::LocalDispatcher;
    use crate::proto::header::{PREFIX, decode_prefix};
    use crate::shared::connection::DriverHalf;
    use crate::tcp::FlushEnd;
    use crate::tcp::Mode;

    /// An open connection over a pair of sockets, without a driver.
    fn open(local: &LocalDispatcher) -> (crate::Connection, DriverHalf, Arc<Mutex<SendHalf>>, mio::net::UnixStream) {
        let (connection, half) = connection::pair(local.handle().shared, ConnectionConfig::default());
        let (ours, theirs) = mio::net::UnixStream::pair().expect("pair");
        let numbering = Numbering::new(Key { index: 1, generation: 1 }, None);
        let send = SendHalf::new(numbering, Writer::new(&Mode::Native), Arc::new(Stream::Unix(ours)), true);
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
        lock(&send).clear();
        let mut late = Some(outgoing());
        by_caller(&half.shared, &mut late, 5);
        assert!(late.is_some());
        assert_eq!(lock(&send).flush().expect("nothing to write"), FlushEnd::Done);
    }
}
