//! Data that the application lends for sending, and can take back before it has been sent.
//!
//! A transport that has read a byte when it returns does so under the loan's lock. Everybody else gets a copy, except that UCX gets
//! the memory of a region, and the application then waits for it.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use bytes::Bytes;

use super::{gather::Memory, region::is_adopted};
use crate::{
    lock::Mutex,
    outcome::{Completion, Outcome},
    queue::Process,
};

/// Data that is sent in place, and that its owner can take back at any time. Pass `&loan` as an attachment, or as the body of a frame.
///
/// An ordinary `Bytes` stays with the transport until it has been sent, which a paused peer can delay for minutes. Use a loan if the
/// memory must be free when a call has ended, for example because it belongs to a caller in another language.
///
/// ```
/// use bytes::Bytes;
/// use ucrpc_transport::{Frame, SendLoan};
///
/// # async fn example() {
/// let block = Bytes::from(vec![7; 1 << 20]);
/// let loan = SendLoan::new(vec![block.clone()]);
/// let unsent = Frame::new(&b"head"[..], &loan);
/// loan.take_back().await;
/// block.try_into_mut().expect("nobody else has it").fill(0);
/// assert_eq!(unsent.body.into_bytes().unwrap(), vec![7; 1 << 20]);
/// # }
/// # ucrpc_transport::park_on(example());
/// ```
///
/// # Copies
///
/// TCP, TLS and shared memory copy no more of a large loan than of other data, except that a [`SharedBuf`](crate::SharedBuf) in it is
/// not read in place. UCX cannot stop a transfer, so it gets a copy, unless a piece lies in a [`MemoryRegion`](crate::MemoryRegion). A
/// checksum over the attachment and a message of a stream also take a copy. A loan is copied at most once, however often it is sent.
pub struct SendLoan {
    data: Lent,
    /// `None` after the end.
    active_in: Option<Process>,
}

/// A reference to the data of a [`SendLoan`].
#[derive(Clone)]
pub struct Lent(Arc<Inner>);

struct Inner {
    /// Where each piece ends.
    ends: Vec<usize>,
    state: Mutex<State>,
    copy: OnceLock<Bytes>,
}

struct State {
    /// None is empty. When the loan is taken back, slices of the copy take their places.
    pieces: Vec<Bytes>,
    /// Set when UCX has got the pieces. It completes when the last reference is dropped.
    transfers: Option<(Arc<Completion>, Arc<Outcome<()>>)>,
}

impl SendLoan {
    /// Lends these pieces, which are sent one after the other.
    pub fn new(mut pieces: Vec<Bytes>) -> Self {
        pieces.retain(|piece| !piece.is_empty());
        let add = |end: &mut usize, piece: &Bytes| {
            *end += piece.len();
            Some(*end)
        };
        let ends = pieces.iter().scan(0, add).collect();
        let inner = Inner { ends, state: State { pieces, transfers: None }.into(), copy: OnceLock::new() };
        Self { data: Lent(Arc::new(inner)), active_in: Some(Process::this()) }
    }

    /// Ends the loan. When the future is ready, ucrpc has dropped all pieces. Dropping the loan does the same, without the future.
    ///
    /// If a frame or a call still refers to the loan, this first copies all of the data, so the peer gets what was lent. Drop the
    /// future of a call before, even after a success, to avoid that copy.
    ///
    /// The work is done when this function returns, on any thread and even if the dispatcher does not run. The only exception is
    /// a loan with memory of a region that UCX is transferring. The future then waits until that transfer has stopped, which takes as
    /// long as the peer is paused. In a forked child, this does nothing with a loan of the parent.
    pub fn take_back(mut self) -> impl Future<Output = ()> + Send + Unpin {
        Stopped(self.end())
    }

    fn end(&mut self) -> Option<Arc<Outcome<()>>> {
        // After a fork, the thread that had the lock does not exist.
        if !self.active_in.take()?.is_this() {
            return None;
        }
        let Lent(inner) = &self.data;
        // The copy is made without the lock, so that the dispatcher does not wait for it.
        let copies = if Arc::strong_count(inner) > 1 { self.data.copied_pieces() } else { Vec::new() };
        // The application's destructors run after the lock has been released.
        let lent = std::mem::replace(&mut *inner.state.lock(), State { pieces: copies, transfers: None });
        lent.transfers.map(|(_, stopped)| stopped)
    }
}

impl Drop for SendLoan {
    fn drop(&mut self) {
        self.end();
    }
}

impl fmt::Debug for SendLoan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SendLoan({} bytes)", self.data.len())
    }
}

/// The future of [`SendLoan::take_back`].
struct Stopped(Option<Arc<Outcome<()>>>);

impl Future for Stopped {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(outcome) = &self.0 else { return Poll::Ready(()) };
        outcome.waker.register(cx.waker());
        if outcome.result.lock().is_some() { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// A piece that UCX has. The fields are dropped in this order.
struct InTransfer {
    piece: Bytes,
    _transfers: Arc<Completion>,
}

impl AsRef<[u8]> for InTransfer {
    fn as_ref(&self) -> &[u8] {
        &self.piece
    }
}

impl Lent {
    /// That of `loan`.
    pub fn of(loan: &SendLoan) -> Self {
        loan.data.clone()
    }

    /// Returns true if taking `loan` back now would copy its data.
    pub fn is_unsent(loan: &SendLoan) -> bool {
        Arc::strong_count(&loan.data.0) > 1 && loan.data.0.copy.get().is_none()
    }

    /// Bytes in all pieces.
    #[allow(clippy::len_without_is_empty, reason = "nobody needs it")]
    pub fn len(&self) -> usize {
        self.0.ends.last().copied().unwrap_or(0)
    }

    pub(crate) fn average_piece(&self) -> usize {
        self.len().checked_div(self.0.ends.len()).unwrap_or(0)
    }

    /// The data in memory of our own, which may be kept.
    pub fn copy(&self) -> &Bytes {
        self.0.copy.get_or_init(|| {
            let (pieces, mut copy) = (self.read(<[Bytes]>::to_vec), Memory::new(self.len()));
            let mut at = 0;
            for piece in pieces {
                copy[at..][..piece.len()].copy_from_slice(&piece);
                at += piece.len();
            }
            copy.freeze(0)
        })
    }

    #[cfg(test)]
    pub(crate) fn is_copied(&self) -> bool {
        self.0.copy.get().is_some()
    }

    fn copied_pieces(&self) -> Vec<Bytes> {
        let starts = std::iter::once(&0).chain(&self.0.ends);
        starts.zip(&self.0.ends).map(|(start, end)| self.copy().slice(*start..*end)).collect()
    }

    /// Lets `read` see the pieces, which always have the same lengths. It must not wait, nor keep a clone of one.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&[Bytes]) -> R) -> R {
        read(&self.0.state.lock().pieces)
    }

    /// The number of the piece that has the byte at `offset`, and the place of that byte in it.
    pub(crate) fn locate(&self, offset: usize) -> (usize, usize) {
        let number = self.0.ends.partition_point(|end| *end <= offset);
        (number, offset - number.checked_sub(1).map_or(0, |before| self.0.ends[before]))
    }

    /// The data for a transfer that cannot be stopped.
    pub(crate) fn for_ucx(&self) -> Vec<Bytes> {
        let mut state = self.0.state.lock();
        if !state.pieces.iter().any(|piece| is_adopted(piece)) {
            drop(state);
            return vec![self.copy().clone()];
        }
        let State { pieces, transfers } = &mut *state;
        let (transfers, _) = transfers.get_or_insert_with(|| {
            let (done, stopped) = Completion::new("");
            (Arc::new(done), stopped)
        });
        let watch =
            |piece: &Bytes| Bytes::from_owner(InTransfer { piece: piece.clone(), _transfers: transfers.clone() });
        pieces.iter().map(watch).collect()
    }
}

// A panic leaves the pieces as they were.
impl std::panic::RefUnwindSafe for Inner {}

impl fmt::Debug for Lent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lent({} bytes)", self.len())
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Counts its references, and overwrites its bytes when it is dropped.
    struct Array(Vec<u8>, #[allow(dead_code, reason = "it is only counted")] Arc<()>);

    impl AsRef<[u8]> for Array {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    impl Drop for Array {
        fn drop(&mut self) {
            self.0.fill(0);
        }
    }

    fn lend(alive: &Arc<()>) -> SendLoan {
        let piece = |len: usize| Bytes::from_owner(Array(vec![len as u8; len], alive.clone()));
        SendLoan::new([3, 0, 1, 2].map(piece).into())
    }

    const ALL: [u8; 6] = [3, 3, 3, 1, 2, 2];

    #[test]
    fn only_a_loan_that_is_still_in_use_is_copied() {
        for is_used in [false, true] {
            let alive = Arc::new(());
            let mut loan = lend(&alive);
            let user = is_used.then(|| Lent::of(&loan));
            loan.end();
            assert_eq!((Arc::strong_count(&alive), loan.data.is_copied()), (1, is_used));
            drop(loan);
            let Some(user) = user else { continue };
            assert_eq!(user.read(<[Bytes]>::to_vec), [&ALL[..3], &ALL[3..4], &ALL[4..]]);
            assert_eq!([0, 2, 3, 4, 5].map(|at| user.locate(at)), [(0, 0), (0, 2), (1, 0), (2, 0), (2, 1)]);
        }
    }

    #[test]
    fn a_reader_on_another_thread_sees_the_lent_bytes_and_keeps_no_piece() {
        for round in 0..if cfg!(miri) { 6 } else { 300 } {
            let alive = Arc::new(());
            let loan = lend(&alive);
            let user = Lent::of(&loan);
            let reader = std::thread::spawn(move || match round % 3 {
                0 => user.read(<[Bytes]>::concat),
                1 => user.copy().to_vec(),
                _ => user.for_ucx().concat(),
            });
            let ready = Pin::new(&mut loan.take_back()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
            assert!(ready && Arc::strong_count(&alive) == 1);
            assert_eq!(reader.join().unwrap(), ALL);
        }
    }
}
