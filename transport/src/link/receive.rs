//! The part of receiving that all transports share: limits, credit, receive plans and control frames.

use std::{
    panic::AssertUnwindSafe,
    time::{Duration, Instant},
};

use bytes::Bytes;

use crate::{
    Body, Error, ErrorKind, Frame, RecvBuf, Result,
    buffer::{Buffers, Target},
    event::poller::Key,
    link::{
        Backend,
        core::ConnCore,
        io::{Io, Timer},
    },
    memory::{Pool, Purpose},
    plan::{Announcement, Decision, FetchReply, PendingBody, PendingId, RecvPlan},
    proto::{
        connection::Heard,
        header::{Credit, FrameHeader, Kind},
    },
};

/// Where to put a body.
pub(crate) enum Placed {
    /// Into memory of the application.
    Into(Target),
    /// The application gets this frame, and decides then.
    Later(PendingId, Frame),
    /// Into a buffer of the pool, as soon as the quota allows.
    Pool,
    /// It is refused. The application gets the head alone if the pool can never have that much memory.
    Nowhere(Option<Frame>),
}

/// How long a body waits before it asks the pool again, if the quota was used up.
const QUOTA_RETRY: Duration = Duration::from_millis(2);

/// How long a body that finds no memory may hold up credit, if its request has not even been read. The server is then waiting for the
/// sends that need this credit. A handler that has begun may still ask for the body, so only its deadline ends that wait.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Bodies that move only to let later frames pass leave one part in so many of the receive quota free. That is enough for the largest
/// frame, if the quota is as large as `PoolConfig::receive_quota` advises.
const RESERVED_PART: u64 = 4;

/// Checks that a frame names the connection on which it arrived. Anything else is a protocol violation by the peer.
#[inline]
pub(crate) fn check_key(core: &ConnCore, header: &FrameHeader) -> Result<()> {
    let key = Key { index: header.conn, generation: header.generation };
    if key == core.key {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Protocol, format!("frame for connection {key:?} on the socket of {:?}", core.key)))
}

/// Checks a data frame against the limits and the credit, before any memory is reserved for it.
#[inline]
pub(crate) fn admit(core: &mut ConnCore, len: u64) -> Result<()> {
    if len > core.config.max_message {
        return Err(Error::new(
            ErrorKind::Limit,
            format!("the peer announced a frame of {len} bytes, max_message is {}", core.config.max_message),
        ));
    }
    core.proto.admit(len)
}

/// Does the same, and checks the length of its head.
#[inline(always)]
pub(crate) fn admit_parts(core: &mut ConnCore, head: usize, body: u64) -> Result<()> {
    check_head(core, head)?;
    admit(core, head as u64 + body)
}

/// Checks the length of a head that has arrived.
#[inline]
pub(crate) fn check_head(core: &ConnCore, len: usize) -> Result<()> {
    if len <= core.config.max_head as usize {
        return Ok(());
    }
    Err(Error::new(
        ErrorKind::Limit,
        format!("the peer sent a head of {len} bytes, max_head is {}", core.config.max_head),
    ))
}

/// Asks the receive plan where to put the body of frame `seq`.
#[inline]
pub(crate) fn place(core: &mut ConnCore, io: &mut Io, seq: u32, head: &Bytes, body_len: u64) -> Result<Placed> {
    let plan = match &core.config.planner {
        None => RecvPlan::Pool,
        Some(planner) => {
            let announcement = Announcement { head, body_len };
            let decide = AssertUnwindSafe(|| planner.plan(&announcement));
            std::panic::catch_unwind(decide)
                .map_err(|_| Error::new(ErrorKind::Invalid, "the application's planner panicked"))?
        }
    };
    let into = |buffers| {
        let too_short =
            |room| Error::new(ErrorKind::Invalid, format!("the plan's buffer has {room} bytes, the body {body_len}"));
        Target::new(buffers, body_len).map(Placed::Into).map_err(too_short)
    };
    Ok(match plan {
        RecvPlan::Into(buf) => into(Buffers::One(buf))?,
        RecvPlan::IntoList(list) => into(Buffers::List(list))?,
        RecvPlan::Later => {
            let decision = core.postpone(body_len);
            let id = decision.id;
            Placed::Later(id, Frame::new(head.clone(), Body::Pending(PendingBody::new(decision, core.shared.clone()))))
        }
        RecvPlan::Refuse(text) => {
            log!(debug, peer = core.remote(), connection = ?core.key, seq, text = &*text, "body refused");
            core.shared.counters.refused.add(1);
            io.shared.counters.refused_bodies.add(1);
            // The peer is told at the end of the turn.
            core.proto.refuse(seq, head.len() as u64 + body_len, &text);
            core.make_ready(io);
            Placed::Nowhere(None)
        }
        RecvPlan::Pool => match check_quota(io, body_len) {
            Err(_) if can_skip(core) => Placed::Nowhere(Some(skip(core, head.clone(), body_len))),
            checked => checked.map(|()| Placed::Pool)?,
        },
    })
}

/// Moves an undecided body out of the way of the frames behind it, in two cases:
///
/// - The application's [patience](crate::plan::Patience) has ended.
/// - The body holds up the credit that this side needs to go on sending. The application may be waiting for those sends before it
///   decides, as a server does that reads no request while its responses back up.
#[inline]
pub(crate) fn make_way(core: &mut ConnCore, io: &mut Io, link: &mut dyn Backend) -> Result<()> {
    let Some(decision) = core.undecided.upgrade().filter(|_| link.waits_for_decision()) else { return Ok(()) };
    move_if_due(core, io, link, &decision)
}

#[inline(never)]
fn move_if_due(core: &mut ConnCore, io: &mut Io, link: &mut dyn Backend, decision: &Decision) -> Result<()> {
    let (now, needs_credit) = (Instant::now(), link.is_paused() && link.waits_for_credit());
    let open = decision.update(|open| {
        open.needs_credit_since = needs_credit.then(|| open.needs_credit_since.unwrap_or(now));
    });
    let Some(due) = open.and_then(|open| open.needs_credit_since.or(open.patient_until)) else { return Ok(()) };
    let Some(overdue) = now.checked_duration_since(due) else {
        io.sooner(&mut core.timer, due, Timer::Connection(core.key));
        return Ok(());
    };
    // Other protocols than that of calls may ask for a buffer of the pool, and have no way to fail a single frame.
    let is_for_calls = can_skip(core);
    let is_unread = open.is_some_and(|open| open.patient_until.is_none());
    let outcome = if let Some(lent) = is_for_calls.then(|| link.lend()).flatten() {
        Ok(Body::Bytes(lent))
    } else if let Some(buf) = if needs_credit { pool_buf(io, decision.len) } else { spare_buf(io, decision.len) } {
        let Some(done) = decision.take_over() else { return Ok(()) };
        return link.fetch(core, io, decision.id, FetchReply { target: Some(buf.into()), done });
    } else if needs_credit && is_for_calls && is_unread && is_hopeless(io, decision.len) && overdue >= DEADLOCK_TIMEOUT
    {
        Err(no_room_to_move(io, decision.len))
    } else {
        retry_again(core, io, overdue.div_duration_f32(QUOTA_RETRY).log2() as u32);
        return Ok(());
    };
    let Some(done) = decision.take_over() else { return Ok(()) };
    done.complete(outcome);
    link.fetch(core, io, decision.id, FetchReply::refusal())
}

/// Gets a pool buffer for a body that could also wait, if that leaves the [reserved part](RESERVED_PART) of the quota to others.
fn spare_buf(io: &Io, len: u64) -> Option<RecvBuf> {
    let quota = io.shared.pool.quota(Purpose::Receive);
    let fits = |more: u64| io.shared.pool.stats().receive_in_use.saturating_add(more) <= quota - quota / RESERVED_PART;
    // The buffer may count as more than its length.
    fits(len).then(|| pool_buf(io, len))?.filter(|_| fits(0))
}

/// Notes that a body has found no memory. Returns true if waiting for some is of no use.
fn is_hopeless(io: &Io, len: u64) -> bool {
    len > io.shared.pool.quota(Purpose::Receive) || io.shared.pool.is_exhausted(len as usize, io.now)
}

fn no_room_to_move(io: &Io, len: u64) -> Error {
    let quota = io.shared.pool.quota(Purpose::Receive);
    let text = format!(
        "an attachment of {len} bytes was dropped, because it held up its connection and found no room in the receive quota of \
         {quota}: raise PoolConfig::receive_quota, or receive the attachment sooner"
    );
    Error::new(ErrorKind::Busy, text)
}

/// Returns true if the protocol can refuse a single frame when it gets the head alone.
fn can_skip(core: &ConnCore) -> bool {
    core.config.framers.iter().any(|framer| framer.skips_large())
}

/// Returns true if a body that has just found no memory should be [skipped](skip), because nobody takes the frames that hold the quota,
/// or because the system has none. A connection that has untaken frames itself waits: that is backpressure.
pub(crate) fn is_shortage(core: &ConnCore, io: &Io, body_len: usize) -> bool {
    is_shortage_in(&io.shared.pool, core, io, body_len)
}

/// Does the same for memory of any pool.
pub(crate) fn is_shortage_in(pool: &Pool, core: &ConnCore, io: &Io, len: usize) -> bool {
    can_skip(core) && core.untaken().0 == 0 && pool.is_exhausted(len, io.now)
}

/// Returns the frame that the application gets instead of one whose body is not received.
pub(crate) fn skip(core: &mut ConnCore, head: Bytes, body_len: u64) -> Frame {
    // The application returns the credit for the frame and its head.
    core.proto.on_consumed(Credit { messages: 0, bytes: body_len });
    head.into()
}

/// Rejects a part that is larger than the whole quota: waiting would not help.
fn check_quota(io: &Io, len: u64) -> Result<()> {
    let quota = io.shared.pool.quota(Purpose::Receive);
    if len <= quota {
        return Ok(());
    }
    let text = format!("a head or body of {len} bytes is larger than the pool's receive quota of {quota}");
    Err(Error::new(ErrorKind::Limit, text))
}

/// Enlarges `buf`, which is full and holds the beginning of a part of `len` bytes. Returns `false` if the quota does
/// not allow it now.
pub(crate) fn grow(io: &Io, buf: &mut RecvBuf, len: usize, is_body: bool) -> Result<bool> {
    check_quota(io, len as u64)?;
    let have = buf.as_slice();
    let Some(mut larger) = io.shared.pool.make_room(have.len(), len, is_body) else { return Ok(false) };
    larger[..have.len()].copy_from_slice(have);
    *buf = RecvBuf::Pool(larger);
    Ok(true)
}

/// Gets a pool buffer for a body, if the quota allows.
pub(crate) fn pool_buf(io: &Io, len: u64) -> Option<RecvBuf> {
    io.shared.pool.get(usize::try_from(len).ok()?, Purpose::Receive).ok().map(RecvBuf::Pool)
}

/// What becomes of a body that needs memory of the pool.
pub(crate) enum Supply {
    Buffer(RecvBuf),
    /// Waiting is of no use: [skip] it.
    Never,
    /// The connection will be served again.
    Later,
}

/// A link's wait for memory for the data that comes next.
#[derive(Default)]
pub(crate) struct MemoryWait {
    /// How often in a row there was none.
    refusals: u32,
    /// The pause between attempts does not grow.
    is_steady: bool,
}

impl MemoryWait {
    /// For UCX, where each body that waits keeps a send in progress at the peer.
    pub(crate) const STEADY: Self = Self { refusals: 0, is_steady: true };

    pub(crate) fn is_waiting(&self) -> bool {
        self.refusals > 0
    }

    /// Asks the pool for `len` bytes. `has_head` says that the application could get the frame's head alone.
    pub(crate) fn ask(&mut self, core: &mut ConnCore, io: &mut Io, len: u64, has_head: bool) -> Supply {
        let supply = match pool_buf(io, len) {
            Some(buf) => Supply::Buffer(buf),
            None if has_head && is_shortage(core, io, len as usize) => Supply::Never,
            None => {
                self.go_on(core, io);
                return Supply::Later;
            }
        };
        self.end();
        supply
    }

    /// Notes that there was no memory, and has the connection served again.
    pub(crate) fn go_on(&mut self, core: &mut ConnCore, io: &mut Io) {
        self.refusals = self.refusals.saturating_add(1);
        retry_again(core, io, if self.is_steady { 0 } else { self.refusals });
    }

    #[inline]
    pub(crate) fn end(&mut self) {
        self.refusals = 0;
    }
}

/// Serves the connection again soon.
pub(crate) fn retry_later(core: &mut ConnCore, io: &mut Io) {
    retry_again(core, io, 0);
}

/// Serves the connection again after the longest pause.
pub(crate) fn retry_rarely(core: &mut ConnCore, io: &mut Io) {
    retry_again(core, io, u32::MAX);
}

/// Serves the connection again after it found no memory `times` times in a row. The pause grows, since thousands may be
/// waiting.
fn retry_again(core: &mut ConnCore, io: &mut Io, times: u32) {
    let at = io.after(QUOTA_RETRY * (1 << times.min(6)));
    io.sooner(&mut core.timer, at, Timer::Connection(core.key));
}

/// Handles a control frame.
pub(crate) fn control(
    core: &mut ConnCore,
    io: &mut Io,
    backend: &mut dyn Backend,
    (kind, seq): (Kind, u32),
    payload: &[u8],
) -> Result<()> {
    core.is_unsettled = true;
    match core.proto.on_control(kind, seq, payload, io.now)? {
        Heard::Nothing => {}
        Heard::Ping(pong, id) => backend.control(core, io, pong, &id)?,
        Heard::Pong(after) => core.shared.counters.ping_us.set(after.as_micros() as u64),
        Heard::Refused(seq, text) => {
            log!(debug, peer = core.remote(), connection = ?core.key, seq, text, "the peer refused a body");
            core.shared.counters.refused_by_peer.add(1);
        }
        Heard::Closing => core.make_ready(io),
    }
    Ok(())
}
