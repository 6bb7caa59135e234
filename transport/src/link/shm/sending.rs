//! The dispatcher's part in sending over shared memory: frames that wait for room or for the system, and the buffers of large ones.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    Error, ErrorKind, Result,
    link::{
        backend::{Outlet, send_first, send_queued},
        core::ConnCore,
        io::{Io, Timer},
        receive,
    },
    lock::Mutex,
    proto::header::{FrameHeader, MAX_HEADER},
    shared::{connection::Outgoing, ring_half::RingHalf, send::Numbering},
    shm::{INLINE, Push, Reader},
    small,
};

/// Control frames that a peer may leave unread while it asks for more.
const MAX_UNREAD_CONTROL: usize = 16 << 10;

/// After this time without large frames, their memory goes back to the system.
const TRIM: Duration = Duration::from_secs(2);

/// A frame with its header, on its way into the ring.
type Numbered = (FrameHeader, Outgoing);

/// Why the blocked frame is not in the ring.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    /// The peer rings when it has made room.
    NoRoom,
    /// The system has no memory or descriptors for it. A timer starts the next attempt.
    System,
    /// It is being copied, one piece in each turn.
    Length,
}

pub(crate) struct Sending {
    /// It is `Some` for as long as this value lives.
    pub(crate) half: Arc<Mutex<Option<RingHalf>>>,
    backlog: Backlog,
}

/// The part that callers never use, and that a turn can look at without the lock.
struct Backlog {
    /// Control frames for which the ring has no room.
    controls: VecDeque<Numbered>,
    /// A data frame that is sent before all others.
    blocked: Option<(Numbered, Obstacle)>,
    /// Frames of this turn may not have been published.
    has_written: bool,
    /// How many bytes of a large frame to copy in one turn.
    piece: usize,
    /// When to look for unused buffers, while there may be any.
    trim_at: Option<Instant>,
}

/// Both parts, under the lock.
struct Locked<'a> {
    half: &'a mut RingHalf,
    backlog: &'a mut Backlog,
}

impl Drop for Sending {
    fn drop(&mut self) {
        let half = self.half.lock().take();
        drop(half);
    }
}

impl Sending {
    pub(super) fn new(half: RingHalf, piece: usize) -> Self {
        let backlog = Backlog { controls: VecDeque::new(), blocked: None, has_written: false, piece, trim_at: None };
        Self { half: Arc::new(Some(half).into()), backlog }
    }

    #[inline(always)]
    fn locked<R>(&mut self, act: impl FnOnce(&mut Locked<'_>) -> R) -> R {
        let mut half = self.half.lock();
        act(&mut Locked { half: half.as_mut().expect("the link is alive"), backlog: &mut self.backlog })
    }

    pub(super) fn with_numbering<R>(&self, act: impl FnOnce(&mut Numbering) -> R) -> R {
        act(&mut self.half.lock().as_mut().expect("the link is alive").numbering)
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.backlog.blocked.is_some()
    }

    pub(super) fn trim_at(&self) -> Option<Instant> {
        self.backlog.trim_at
    }

    /// With `more`, the peer sees the frame in the next [turn](Self::go_on).
    pub(super) fn send_now(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        out: &mut Option<Outgoing>,
        more: bool,
    ) -> Result<()> {
        self.backlog.has_written |= more;
        self.locked(|locked| {
            send_first(locked, core, io, out)?;
            if !more {
                locked.half.writer.publish();
            }
            Ok(())
        })
    }

    #[inline]
    pub(super) fn send_small(&mut self, core: &ConnCore, head: &[u8], more: bool) -> Result<bool> {
        self.backlog.has_written |= more;
        self.locked(|Locked { half, .. }| {
            let is_sent = half.push_small(&core.shared, head)?;
            if !more {
                half.writer.publish();
            }
            Ok(is_sent)
        })
    }

    pub(super) fn pump(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        self.locked(|locked| {
            if locked.backlog.obstacle() != Some(Obstacle::Length) {
                locked.send_waiting(core, io)?;
            }
            send_queued(locked, core, io)?;
            locked.half.writer.publish();
            Ok(())
        })
    }

    pub(super) fn control(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<()> {
        if self.backlog.controls.len() >= MAX_UNREAD_CONTROL {
            return Err(Error::new(ErrorKind::Limit, "the peer does not read the answers that it asks for"));
        }
        self.backlog.controls.push_back((header, Outgoing { frame: small::copy(payload).into(), done: None }));
        self.go_on(core, io).map(drop)
    }

    /// Does a turn's work: sends what has waited, and publishes. Returns true if anything has moved.
    #[inline(always)]
    pub(super) fn go_on(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        let Backlog { controls, has_written, .. } = &self.backlog;
        let may_send = self.backlog.obstacle().is_some_and(|obstacle| obstacle != Obstacle::System);
        if *has_written || may_send || !controls.is_empty() { self.send_and_publish(core, io) } else { Ok(false) }
    }

    #[inline(never)]
    fn send_and_publish(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        self.backlog.has_written = false;
        self.locked(|locked| {
            let has_moved = locked.send_waiting(core, io)?;
            locked.half.writer.publish();
            Ok(has_moved)
        })
    }

    /// Asks the peer to ring for room, and for frames if this side `receives`. Returns false if there is something to do already.
    pub(super) fn arm(&mut self, reader: &mut Reader, receives: bool) -> Result<bool> {
        self.locked(|Locked { half, backlog }| {
            let blocked = match &backlog.blocked {
                Some((_, Obstacle::Length)) => return Ok(false),
                Some((frame, Obstacle::NoRoom)) => Some(frame),
                Some((_, Obstacle::System)) | None => None,
            };
            let waiting = backlog.controls.front().or(blocked).map(|(_, out)| &out.frame);
            reader.arm_for(&mut half.writer, waiting, receives)
        })
    }

    /// Returns memory to the system that no frame has needed for a while, if that is due.
    pub(super) fn trim(&mut self, now: Instant) {
        if self.backlog.trim_at.is_none_or(|at| at <= now) {
            self.locked(|Locked { half, backlog }| {
                half.writer.trim();
                backlog.trim_at = half.writer.has_buffers().then(|| now + TRIM);
            });
        }
    }

    /// Drops the frames that wait, because the connection has ended.
    pub(super) fn clear(&mut self) {
        self.backlog.blocked = None;
        self.backlog.controls.clear();
        self.with_numbering(Numbering::drop_stalled);
    }
}

impl Backlog {
    #[inline]
    fn obstacle(&self) -> Option<Obstacle> {
        self.blocked.as_ref().map(|(_, obstacle)| *obstacle)
    }
}

impl Locked<'_> {
    /// Copies a frame into shared memory. Returns it if that is not done.
    #[inline]
    fn push(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        (header, out): Numbered,
    ) -> Result<Option<(Numbered, Obstacle)>> {
        let mut bytes = [0; MAX_HEADER];
        let len = header.encode(&mut bytes);
        let pushed = self.half.writer.push_some(&bytes[..len], &out.frame, self.backlog.piece)?;
        if out.frame.len() > INLINE as u64 && self.backlog.trim_at.is_none() && self.half.writer.has_buffers() {
            let at = *self.backlog.trim_at.insert(io.after(TRIM));
            io.sooner(&mut core.timer, at, Timer::Connection(core.key));
        }
        let obstacle = match pushed {
            Push::Done => {
                out.done.into_iter().for_each(|done| done.complete(Ok(())));
                return Ok(None);
            }
            Push::Partly => Obstacle::Length,
            Push::Full => Obstacle::NoRoom,
            Push::Later(error) => {
                log!(debug, peer = core.remote(), connection = ?core.key, %error, "a frame waits for the system");
                receive::retry_later(core, io);
                Obstacle::System
            }
        };
        Ok(Some(((header, out), obstacle)))
    }

    #[inline]
    fn push_data(&mut self, core: &mut ConnCore, io: &mut Io, frame: Numbered) -> Result<()> {
        // After an error, no caller may send behind the missing frame.
        self.half.is_blocked = true;
        self.backlog.blocked = self.push(core, io, frame)?;
        self.half.is_blocked = self.backlog.blocked.is_some();
        Ok(())
    }

    /// Sends the frames that have waited. Returns true if anything has moved.
    fn send_waiting(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        let mut has_moved = false;
        while let Some(frame) = self.backlog.controls.pop_front() {
            if let Some((frame, _)) = self.push(core, io, frame)? {
                self.backlog.controls.push_front(frame);
                return Ok(has_moved);
            }
            has_moved = true;
        }
        let Some((frame, _)) = self.backlog.blocked.take() else { return Ok(has_moved) };
        self.push_data(core, io, frame)?;
        if self.backlog.blocked.is_none() {
            // The queue may hold more, or a close may have waited for this frame.
            core.make_ready(io);
        }
        Ok(has_moved || matches!(self.backlog.obstacle(), None | Some(Obstacle::Length)))
    }
}

impl Outlet for Locked<'_> {
    fn has_room(&mut self) -> Result<bool> {
        Ok(!self.half.is_blocked)
    }

    fn numbering(&mut self) -> &mut Numbering {
        &mut self.half.numbering
    }

    /// Copies a frame into shared memory, or keeps it until there is room.
    #[inline]
    fn put(&mut self, core: &mut ConnCore, io: &mut Io, out: Outgoing, _: u64) -> Result<()> {
        // The record says where the head ends.
        let header = self.half.numbering.proto.header(None, core.credit_due());
        self.push_data(core, io, (header, out))
    }
}
