//! Applies the [policy for windows](crate::proto::window) to the credit of a native connection. Its frames grow as its bytes do.

use std::time::Instant;

use crate::{
    Result,
    config::DEFAULT_WINDOW,
    link::{core::ConnCore, io::Io},
    lock::Mutex,
    proto::{
        header::{Credit, FrameHeader, Kind},
        window::{Account, Distance, Note, REVIEW_INTERVAL, Reader, Writer},
    },
    shared::send::SendHalf,
};

const UNIT: u64 = DEFAULT_WINDOW.bytes;

/// The bytes that take the same part of the window as one frame.
const FRAME: u64 = UNIT / DEFAULT_WINDOW.messages as u64;

/// The application keeps up while less than this waits for it.
const SHORT_BACKLOG: u64 = UNIT / 4;

fn weight(frames: u64, bytes: u64) -> u64 {
    bytes.max(frames * FRAME)
}

/// Each end exists from the first time that its window is full.
#[derive(Default)]
pub(super) struct Windows {
    sending: Option<Box<Writer>>,
    receiving: Option<Box<Receiving>>,
}

struct Receiving {
    policy: Reader,
    /// The consumed frames and bytes that the policy knows about.
    known: (u64, u64),
    reviewed_at: Instant,
    /// The time of the last read, if it has emptied the socket.
    drained_at: Option<Instant>,
}

impl Windows {
    #[inline]
    pub(super) fn is_measuring(&self) -> bool {
        self.receiving.as_ref().is_some_and(|receiving| receiving.policy.is_measuring())
    }

    pub(super) fn next_review(&self) -> Option<Instant> {
        let receiving = self.receiving.as_ref().filter(|receiving| receiving.policy.has_grown())?;
        Some(receiving.reviewed_at + REVIEW_INTERVAL)
    }

    pub(super) fn on_drained(&mut self, now: Instant) {
        self.receiving.iter_mut().for_each(|receiving| receiving.drained_at = Some(now));
    }

    /// Takes credit that the peer has returned, and asks for a larger window if a frame was waiting for that.
    pub(super) fn on_credit(&mut self, half: &Mutex<SendHalf>, core: &ConnCore, credit: Credit) -> Result<()> {
        let mut sending = half.lock();
        sending.numbering.proto.give(credit)?;
        let waits_for_reads = sending.numbering.lag.holds_large_frames(core.shared.counters.bytes_sent.get());
        if !sending.numbering.is_stalled() || waits_for_reads || credit.messages == 0 {
            return Ok(());
        }
        if distance(core).is_none() || sending.numbering.proto.granted() != Some(DEFAULT_WINDOW) {
            return Ok(());
        }

        let counters = &core.shared.counters;
        let position = counters.bytes_sent.get() + counters.frames_sent.get() * FRAME;
        let policy = self.sending.get_or_insert_with(|| Box::new(Writer::new(UNIT)));
        let request = policy.on_unblocked(position, || sending.unsent());
        drop(sending);
        tell(half, core, request)
    }

    /// Handles the payload of a CREDIT frame.
    pub(super) fn on_note(
        &mut self,
        half: &Mutex<SendHalf>,
        core: &mut ConnCore,
        io: &mut Io,
        payload: &[u8],
    ) -> Result<()> {
        match Note::decode(payload) {
            Some(Note::Limited) => self.on_limited(core, io),
            Some(Note::Resize(scale)) => {
                let Some(policy) = &mut self.sending else { return Ok(()) };
                let confirmation = policy.on_resize(scale);
                log!(trace, connection = ?core.key, window = policy.window(), "a connection's window changes its size");
                half.lock().numbering.proto.scale_window(policy.scale());
                core.make_ready(io);
                tell(half, core, confirmation)?;
            }
            Some(Note::Resized) => self.receiving.iter_mut().for_each(|receiving| receiving.policy.on_resized()),
            None => {}
        }
        Ok(())
    }

    fn on_limited(&mut self, core: &mut ConnCore, io: &Io) {
        let Some(distance) = distance(core).filter(|_| !core.config.has_own_window()) else { return };

        if !self.is_measuring() {
            let policy = Reader::new(UNIT, Account::new(io.shared.pool.reserve(), distance));
            let receiving = Receiving { policy, known: core.consumed(), reviewed_at: io.now, drained_at: None };
            self.receiving = Some(Box::new(receiving));
        }
        self.receiving.iter_mut().for_each(|receiving| receiving.policy.on_limited(io.now));
    }

    /// Counts the time since the last read as waiting, if neither the socket nor the application had a backlog.
    #[inline(never)]
    pub(super) fn before_read(&mut self, half: &Mutex<SendHalf>, core: &mut ConnCore, now: Instant) -> Result<()> {
        let Some(receiving) = &mut self.receiving else { return Ok(()) };
        let (frames, bytes) = core.untaken();
        if let Some(since) = receiving.drained_at.take().filter(|_| weight(frames as u64, bytes) < SHORT_BACKLOG) {
            receiving.policy.on_wait(since);
            receiving.policy.on_arrival(|| now);
        }
        self.review(half, core, now)
    }

    pub(super) fn review(&mut self, half: &Mutex<SendHalf>, core: &mut ConnCore, now: Instant) -> Result<()> {
        let Some(receiving) = &mut self.receiving else { return Ok(()) };
        let (frames, bytes) = core.consumed();
        receiving.policy.on_consumed(weight(frames - receiving.known.0, bytes - receiving.known.1));
        receiving.known = (frames, bytes);
        receiving.reviewed_at = now;

        let outstanding = core.proto.outstanding();
        let resize = receiving.policy.poll(now, weight(outstanding.messages.into(), outstanding.bytes));
        core.proto.scale_window(receiving.policy.held());
        core.is_unsettled |= resize.is_some() || !core.proto.is_settled();
        tell(half, core, resize)
    }
}

fn tell(half: &Mutex<SendHalf>, core: &ConnCore, note: Option<Note>) -> Result<()> {
    let Some(note) = note.filter(|_| core.proto.is_open()) else { return Ok(()) };
    let header = FrameHeader { credit: Some(Credit::default()), ..core.proto.header(Kind::Credit, 0) };
    half.lock().control(&header, &note.encode())
}

pub(super) fn distance(core: &ConnCore) -> Option<Distance> {
    core.shared.info.get()?.distance()
}
