//! The data that a stream has received, and that nobody has read yet.
//!
//! h2 keeps each frame apart, at a cost of about 300 bytes, so a window full of tiny frames would take 300 times its size.
//! Therefore the connection copies the frames of a reader that falls behind into a compact backlog. On a server, that backlog
//! counts towards `max_running_bytes`. The peer gets new credit only for what the reader has taken.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use h2::{Reason, RecvStream};
use hyper::HeaderMap;
use ucrpc_rpc::{
    Status,
    server::{Calls, HeldBytes},
};
use ucrpc_transport::__private::Mutex;

use super::{broken, limits::RATION};

/// The least memory that a backlog takes at a time, in bytes.
const CHUNK: usize = 4 << 10;

/// The connection looks for readers that have fallen behind whenever h2 has read so much.
const SWEEP_AFTER: usize = RATION / 4;
/// With many streams it waits for this many bytes for each of them, so that idle streams do not make a byte cost more. Until then,
/// the smallest frames take about 500 bytes for each stream in h2.
const SWEEP_PER_STREAM: usize = 16;

/// The streams that one connection receives.
pub(crate) struct Inflows {
    /// The server whose limits apply.
    calls: Option<Calls>,
    streams: Mutex<Streams>,
}

#[derive(Default)]
struct Streams {
    all: Vec<Weak<Mutex<State>>>,
    /// How much h2 has read since the last sweep.
    unswept: usize,
}

impl Inflows {
    pub(crate) fn new(calls: Option<Calls>) -> Self {
        Self { calls, streams: Mutex::default() }
    }

    pub(crate) fn add(&self, stream: RecvStream) -> Inflow {
        let backlog = VecDeque::new();
        let reader = Waker::noop().clone();
        let is_request = self.calls.is_some();
        let state = State { stream: Ok(stream), backlog, len: 0, has_caught_up: false, reader, is_request };
        let (state, all) = (Arc::new(Mutex::new(state)), &mut self.streams.lock().all);
        if all.len() == all.capacity() {
            all.retain(|stream| stream.strong_count() > 0);
            all.reserve(all.len());
        }
        all.push(Arc::downgrade(&state));
        Inflow(state)
    }

    /// Moves unread frames to the backlogs from time to time. `read` is how much of its ration h2 has just read.
    pub(crate) fn sweep(&self, read: usize) {
        let Streams { all, unswept } = &mut *self.streams.lock();
        *unswept += read;
        if *unswept >= SWEEP_AFTER.max(SWEEP_PER_STREAM * all.len()) {
            *unswept = 0;
            all.retain(|stream| stream.upgrade().map(|stream| stream.lock().sweep(self.calls.as_ref())).is_some());
        }
    }
}

/// The receiving half of a stream.
pub(crate) struct Inflow(Arc<Mutex<State>>);

impl Inflow {
    /// The next bytes. The peer may then send as many again.
    pub(crate) async fn next_piece(&mut self) -> Result<Option<Bytes>, Status> {
        poll_fn(|cx| self.0.lock().poll_piece(cx)).await
    }

    /// The trailers, which follow the last piece.
    pub(crate) async fn trailers(&mut self) -> Result<Option<HeaderMap>, Status> {
        poll_fn(|cx| self.0.lock().stream.as_mut().map_err(|status| status.clone())?.poll_trailers(cx).map_err(broken))
            .await
    }
}

struct State {
    /// It is an error if the backlog has exceeded the server's limit.
    stream: Result<RecvStream, Status>,
    backlog: VecDeque<(Vec<u8>, Option<HeldBytes>)>,
    /// The bytes in the backlog.
    len: usize,
    /// True if the reader has found nothing to read since the last sweep. Such a reader is spared the copy.
    has_caught_up: bool,
    /// Who has last waited for a piece.
    reader: Waker,
    is_request: bool,
}

impl State {
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let stream = self.stream.as_mut().map_err(|status| status.clone())?;
        let piece = if let Some((chunk, _held)) = self.backlog.pop_front() {
            self.len -= chunk.len();
            chunk.into()
        } else {
            let Poll::Ready(piece) = stream.poll_data(cx) else {
                self.has_caught_up = true;
                self.reader.clone_from(cx.waker());
                return Poll::Pending;
            };
            let failed = if self.is_request { broken_request } else { broken };
            let Some(piece) = piece.transpose().map_err(failed)? else {
                self.drop_trailers();
                return Poll::Ready(Ok(None));
            };
            piece
        };
        stream.flow_control().release_capacity(piece.len()).map_err(broken)?;
        Poll::Ready(Ok(Some(piece)))
    }

    fn sweep(&mut self, calls: Option<&Calls>) {
        if std::mem::take(&mut self.has_caught_up) {
            return;
        }
        while let Some(piece) = self.queued() {
            self.len += piece.len();
            if let Err(status) = self.keep(&piece, calls) {
                self.discard();
                self.stream = Err(status);
            }
        }
        self.drop_trailers();
    }

    /// Nobody reads the trailers of a request, and h2 would keep them until its call ends.
    fn drop_trailers(&mut self) {
        if let (Ok(stream), true) = (&mut self.stream, self.is_request) {
            drop(stream.poll_trailers(&mut Context::from_waker(&self.reader)));
        }
    }

    /// Takes a frame that waits in h2. It polls only if there is one, and so never replaces the reader's waker.
    fn queued(&mut self) -> Option<Bytes> {
        let stream = self.stream.as_mut().ok()?;
        if stream.flow_control().used_capacity() <= self.len {
            return None;
        }
        match stream.poll_data(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(piece))) => Some(piece),
            _ => None,
        }
    }

    fn keep(&mut self, mut piece: &[u8], calls: Option<&Calls>) -> Result<(), Status> {
        if let Some((last, _)) = self.backlog.back_mut() {
            let (fits, rest) = piece.split_at(piece.len().min(last.capacity() - last.len()));
            last.extend_from_slice(fits);
            piece = rest;
        }
        if !piece.is_empty() {
            let capacity = piece.len().max(CHUNK);
            // Like a short message, a short backlog does not count.
            let calls = calls.filter(|_| self.len > CHUNK);
            let held = calls.map(|calls| calls.hold_request(capacity)).transpose()?;
            let mut chunk = Vec::with_capacity(capacity);
            chunk.extend_from_slice(piece);
            self.backlog.push_back((chunk, held));
        }
        Ok(())
    }

    /// Drops the backlog, and returns its credit to the connection.
    fn discard(&mut self) {
        self.backlog.clear();
        if let (Ok(stream), len @ 1..) = (&mut self.stream, std::mem::take(&mut self.len)) {
            let _ = stream.flow_control().release_capacity(len);
        }
    }
}

/// A client that resets its request has given up, whichever reason it names.
fn broken_request(error: h2::Error) -> Status {
    broken(if error.is_reset() && error.is_remote() { Reason::CANCEL.into() } else { error })
}

impl Drop for State {
    fn drop(&mut self) {
        self.discard();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_visits_no_more_streams_than_the_bytes_have_paid_for() {
        for (streams, rations) in [(256, 1), (25_600, 100)] {
            let inflows = Inflows::new(None);
            // A sweep removes these, because their calls have ended.
            inflows.streams.lock().all = std::iter::repeat_with(Weak::new).take(streams).collect();
            let swept = (1..).find(|_| {
                inflows.sweep(SWEEP_AFTER);
                inflows.streams.lock().all.is_empty()
            });
            assert_eq!(swept, Some(rations));
        }
    }
}
