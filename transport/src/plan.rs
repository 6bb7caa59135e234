//! Receive plans: the receiver chooses the memory for a body before the body is transferred.

use std::{
    borrow::Cow,
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};

use crate::{
    Body, Error, ErrorKind, Result,
    buffer::{Buffers, RecvBuf, RecvList, Target},
    lock::Mutex,
    memory::{Pool, Purpose},
    outcome::{Completion, Outcome},
};

/// A frame whose body is about to be transferred.
#[derive(Debug)]
#[non_exhaustive]
pub struct Announcement<'a> {
    /// The whole head.
    pub head: &'a Bytes,
    /// Length of the body, bytes. Never zero, and never above the connection's limit.
    pub body_len: u64,
}

/// Where to put an announced body.
#[derive(Debug)]
#[non_exhaustive]
pub enum RecvPlan {
    /// Into a buffer of the dispatcher's pool. This is the default without a planner.
    Pool,
    /// Into this memory, which must be at least as long as the body. The frame then carries it as [`crate::Body::Buf`].
    Into(RecvBuf),
    /// Deliver the frame now, with [`crate::Body::Pending`]. The application then fetches or refuses the body. On TCP and
    /// shared memory, later frames of the connection wait until it has done so. The exception is a connection that needs the
    /// peer's credit to go on sending: it moves the body into the pool, because the credit arrives behind it.
    Later,
    /// Do not receive the body. Over rendezvous it is never transferred; elsewhere it is read and thrown away. The
    /// frame is counted as refused and not delivered.
    Refuse(Cow<'static, str>),
    /// Into this list, which must be at least as long as the body. The frame then has [`crate::Body::InList`].
    #[doc(hidden)]
    IntoList(RecvList),
}

/// Chooses a [`RecvPlan`] for every frame that has a body.
///
/// The dispatcher calls it on its own thread between two messages, so it must not block. A panic ends the connection.
pub trait Planner: Send + Sync + 'static {
    /// Chooses where one announced body goes.
    fn plan(&self, announcement: &Announcement<'_>) -> RecvPlan;

    /// Whether the planner has nothing to decide at the moment. Short bodies then skip it and take the faster path. It
    /// is still asked about long ones. This is called often, so it should only read an atomic.
    fn is_idle(&self) -> bool {
        false
    }
}

impl<F> Planner for F
where
    F: Fn(&Announcement<'_>) -> RecvPlan + Send + Sync + 'static,
{
    fn plan(&self, announcement: &Announcement<'_>) -> RecvPlan {
        self(announcement)
    }
}

/// Identifies an announced body within its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PendingId(pub(crate) u32);

/// What a [`PendingBody`] shares with its connection. Whoever is first decides about the body.
pub(crate) struct Decision {
    pub(crate) id: PendingId,
    pub(crate) len: u64,
    state: Mutex<State>,
}

enum State {
    Open(Open),
    Taken,
    /// The connection has moved the body out of its way, to read on. The application gets this in place of a fetch.
    Moved(Arc<Outcome<Body>>),
}

/// Why a connection may not wait for a decision.
#[derive(Clone, Copy, Default)]
pub(crate) struct Open {
    /// From this time on, the application prefers a copy to holding up later frames.
    pub(crate) patient_until: Option<Instant>,
    /// Since this time, the connection cannot send without credit that arrives behind the body.
    pub(crate) needs_credit_since: Option<Instant>,
}

impl Decision {
    pub(crate) fn new(id: PendingId, len: u64) -> Arc<Self> {
        Arc::new(Self { id, len, state: Mutex::new(State::Open(Open::default())) })
    }

    fn is_open(&self) -> bool {
        self.update(|_| {}).is_some()
    }

    /// Changes an open decision, and returns the result. `None` if the body has been decided.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Open)) -> Option<Open> {
        let State::Open(open) = &mut *self.state.lock() else { return None };
        change(open);
        Some(*open)
    }

    /// Decides in place of the application, whose fetch will get what this is completed with. `None` if it has decided already.
    pub(crate) fn take_over(&self) -> Option<Completion<Body>> {
        let mut state = Some(self.state.lock()).filter(|state| matches!(**state, State::Open(_)))?;
        let (done, outcome) = Completion::new(NOT_FETCHED);
        *state = State::Moved(outcome);
        Some(done)
    }

    fn take(&self) -> State {
        std::mem::replace(&mut self.state.lock(), State::Taken)
    }
}

const NOT_FETCHED: &str = "the connection ended before the body was fetched";

/// The part of a connection that a [`PendingBody`] needs.
pub(crate) trait Announcer: Send + Sync {
    /// Fetches or refuses an announced body. Always answers `reply`.
    fn decide(&self, id: PendingId, reply: FetchReply);

    /// Lets the dispatcher look at the connection.
    fn wake(&self);

    /// The dispatcher's pool.
    fn pool(&self) -> &Pool;
}

/// Limits how long later frames wait for the decision about a [`PendingBody`]. By default there is no limit.
pub struct Patience {
    decision: Arc<Decision>,
    announcer: Arc<dyn Announcer>,
}

impl Patience {
    /// That of `body`.
    pub fn of(body: &PendingBody) -> Self {
        Self { decision: body.decision.clone(), announcer: body.announcer.clone() }
    }

    /// If the body is undecided `after` this time and holds up its connection, it moves into memory of the transport as soon as the
    /// receive quota has room. A fetch then copies it from there.
    pub fn end(&self, after: Duration) {
        if self.decision.update(|open| open.patient_until = Instant::now().checked_add(after)).is_some() {
            self.announcer.wake();
        }
    }
}

impl fmt::Debug for Patience {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Patience")
    }
}

/// A body that the peer has announced and that has not been fetched: see [`RecvPlan::Later`].
///
/// Dropping it refuses the body. Until the body is fetched or refused, it occupies memory at the peer, and on TCP the
/// connection's later frames wait.
#[must_use = "dropping it refuses the body"]
pub struct PendingBody {
    decision: Arc<Decision>,
    announcer: Arc<dyn Announcer>,
}

impl PendingBody {
    pub(crate) fn new(decision: Arc<Decision>, announcer: Arc<dyn Announcer>) -> Self {
        Self { decision, announcer }
    }

    /// Length that the peer announced, bytes.
    pub fn len(&self) -> u64 {
        self.decision.len
    }

    /// Always `false`: peers do not announce empty bodies.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fetches the body into `buf`. The future returns `buf`, shortened to the length of the body.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if `buf` is too short, which also refuses the body; or the error that ended the
    /// connection.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the transfer. The buffer is freed when the transfer is complete.
    pub fn fetch(self, buf: RecvBuf) -> Fetch {
        self.fetch_into(Buffers::One(buf))
    }

    /// Like [`fetch`](Self::fetch), for a list. The future returns an empty buffer, after the list has returned to its owner.
    #[doc(hidden)]
    pub fn fetch_list(self, list: RecvList) -> Fetch {
        self.fetch_into(Buffers::List(list))
    }

    fn fetch_into(self, buffers: Buffers) -> Fetch {
        match Target::new(buffers, self.len()) {
            Ok(target) => self.start(Some(target)),
            Err(room) => {
                let text = format!("a buffer of {room} bytes can't take a body of {}", self.len());
                failed(Error::new(ErrorKind::Invalid, text))
            }
        }
    }

    /// Fetches the body into a buffer of the dispatcher's pool.
    ///
    /// # Errors
    /// As for [`PendingBody::fetch`]; [`ErrorKind::Limit`] if the pool's quota is used up, which also refuses the body.
    ///
    /// # Cancel safety
    /// As for [`PendingBody::fetch`].
    pub fn fetch_pooled(self) -> Fetch {
        if !self.decision.is_open() {
            return self.start(None);
        }
        match self.announcer.pool().get(self.len() as usize, Purpose::Receive) {
            Ok(buf) => self.fetch(RecvBuf::Pool(buf)),
            Err(error) => failed(Error::new(ErrorKind::Limit, error.to_string())),
        }
    }

    /// Refuses the body. Over rendezvous it is never transferred; elsewhere it is thrown away.
    pub fn refuse(self) {}

    /// Fetches the body into `target`, or refuses it if there is none. A body that the connection has already moved is copied
    /// from its new place, or returned as it is if there is no `target`.
    fn start(&self, target: Option<Target>) -> Fetch {
        if let State::Moved(outcome) = self.decision.take() {
            return Fetch { outcome, copy_to: target };
        }
        let (done, outcome) = Completion::new(NOT_FETCHED);
        self.announcer.decide(self.decision.id, FetchReply { target, done });
        Fetch { outcome, copy_to: None }
    }
}

impl Drop for PendingBody {
    fn drop(&mut self) {
        if !matches!(*self.decision.state.lock(), State::Taken) {
            drop(self.start(None));
        }
    }
}

impl fmt::Debug for PendingBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PendingBody({} bytes)", self.len())
    }
}

/// The dispatcher's side of [`Fetch`].
pub(crate) struct FetchReply {
    /// Where to put the body. `None` refuses it.
    pub(crate) target: Option<Target>,
    pub(crate) done: Completion<Body>,
}

impl FetchReply {
    /// Makes a link let go of a body. Nobody waits for the answer.
    pub(crate) fn refusal() -> Self {
        Self { target: None, done: Completion::new(NOT_FETCHED).0 }
    }
}

fn failed(error: Error) -> Fetch {
    let (done, outcome) = Completion::new("");
    done.complete(Err(error));
    Fetch { outcome, copy_to: None }
}

/// The future that [`PendingBody::fetch`] returns.
#[must_use = "futures do nothing unless awaited"]
pub struct Fetch {
    outcome: Arc<Outcome<Body>>,
    /// The application's memory, if the connection has moved the body elsewhere.
    copy_to: Option<Target>,
}

impl Future for Fetch {
    type Output = Result<RecvBuf>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.outcome.waker.register(cx.waker());
        let Some(mut result) = self.outcome.result.lock().take() else { return Poll::Pending };
        if let (Some(mut target), Ok(moved)) = (self.copy_to.take(), &result) {
            target.write(match moved {
                Body::Buf(buf) => buf,
                Body::Bytes(lent) => lent,
                _ => &[],
            });
            result = Ok(Body::arrived_in(target));
        }
        let mut result = result.map(|body| match body {
            Body::Buf(buf) => buf,
            Body::Bytes(lent) => BytesMut::from(lent).into(),
            _ => BytesMut::new().into(),
        });
        result.iter_mut().for_each(RecvBuf::leave_quota);
        Poll::Ready(result)
    }
}

impl fmt::Debug for Fetch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fetch")
    }
}
