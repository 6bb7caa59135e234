//! Calls that wait for a stream of their connection.
//!
//! h2 queues any number of streams that it cannot open yet, because the server allows no more or does not read, and it cannot
//! remove one whose call has ended. So h2 gets at most [`UNOPENED`] of them. Further calls wait here, in order, and leave when
//! they end. The connection's task submits them, so a caller that stops polling its future holds up no other call.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::oneshot;
use ucrpc_rpc::{Code, Origin, Status};
use ucrpc_transport::__private::Mutex;

/// How many streams h2 may hold without having written their headers. If their calls end, h2 later opens and resets them all in one
/// write. A server that uses h2, such as tonic's, ends the connection when it finds more than 20 of those.
const UNOPENED: usize = 16;

/// Counts a stream towards [`UNOPENED`] until it is dropped.
pub(super) struct Permit {
    _counted: Arc<()>,
}

type Submit = Box<dyn FnOnce(Permit) + Send>;

#[derive(Default)]
pub(super) struct Backlog(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each [`Permit`] holds a clone.
    permits: Arc<()>,
    waiting: BTreeMap<u64, Submit>,
    next_key: u64,
    is_closed: bool,
}

impl State {
    fn permit(&self) -> Option<Permit> {
        (Arc::strong_count(&self.permits) <= UNOPENED).then(|| Permit { _counted: self.permits.clone() })
    }
}

/// The result of [`Backlog::submit`].
pub(super) enum Submission<T> {
    Done(T),
    Waiting(Entry, oneshot::Receiver<Result<T, Status>>),
}

/// A call's entry in the backlog. Dropping it removes the call.
pub(super) struct Entry {
    backlog: Arc<Backlog>,
    key: u64,
}

impl Backlog {
    /// Runs `submit` at once if h2 may take another stream, and otherwise in a later [`Self::advance`].
    ///
    /// `submit` runs under the backlog's lock, which keeps the calls in order. Once it has succeeded, only the connection's task may
    /// drop the permit, because nothing else calls `advance`.
    pub(super) fn submit<T: Send + 'static>(
        self: &Arc<Self>,
        submit: impl FnOnce(Permit) -> Result<T, Status> + Send + 'static,
    ) -> Result<Submission<T>, Status> {
        let mut state = self.0.lock();
        if state.is_closed {
            return Err(closed());
        }
        if let Some(permit) = state.permit().filter(|_| state.waiting.is_empty()) {
            return submit(permit).map(Submission::Done);
        }
        let ((give, take), key) = (oneshot::channel(), state.next_key);
        state.next_key += 1;
        state.waiting.insert(key, Box::new(move |permit| drop(give.send(submit(permit)))));
        Ok(Submission::Waiting(Entry { backlog: self.clone(), key }, take))
    }

    /// Submits as many waiting calls as there are permits. The connection's task calls this each time it has polled h2.
    pub(super) fn advance(&self) {
        let mut state = self.0.lock();
        while !state.waiting.is_empty() {
            let Some(permit) = state.permit() else { return };
            if let Some((_, submit)) = state.waiting.pop_first() {
                submit(permit);
            }
        }
    }

    /// Fails the waiting calls and all later ones. None of them has been sent, so they can take another connection.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.waiting.clear();
    }
}

impl<T> Submission<T> {
    /// Waits until the call has been submitted. After an error, nothing of it has been sent.
    pub(super) async fn done(self) -> Result<T, Status> {
        match self {
            Self::Done(submitted) => Ok(submitted),
            Self::Waiting(_entry, result) => result.await.unwrap_or_else(|_| Err(closed())),
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let removed = self.backlog.0.lock().waiting.remove(&self.key);
        // Freeing a large request takes too long to hold the lock.
        drop(removed);
    }
}

fn closed() -> Status {
    Status::new(Code::EFAILEDSOCKET, "the connection ended while the call waited for a stream")
        .with_origin(Origin::Connection)
}
