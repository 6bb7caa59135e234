//! The receiver's records. They form one queue, in which each record has a stage.

use std::{collections::VecDeque, mem};

use super::resources::{Resources, move_to_front};
use crate::{Error, ErrorKind, Result, wire::direct::MAX_UNCONFIRMED};

/// A ConnectX runs so many reads of a queue pair at once. A further one holds up all sends behind it.
const CARD_DEPTH: u32 = 16;

#[derive(Debug, Clone, Copy)]
pub struct ReadLimits {
    /// The pool gives no memory while so many bodies have some.
    pub fetches: u32,
    /// How many reads run at a time, so that small frames and signs of life find room in the queue pairs. A body may have many.
    pub reads: u32,
    /// The longest body that this side reads directly, if its path allows that.
    pub direct: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransferId(u64);

pub enum Stage<R: Resources> {
    /// It needs memory of the pool.
    Announced(R::Remote),
    /// It has its memory, and needs a place in the queue pair.
    Placed(R::Read),
    /// It has both, and another thread registers the memory.
    Registering(R::Registration),
    /// UCX's operation has the memory.
    Reading,
    /// Each of its parts has a record of its own.
    Assembling(R::Assembly),
}

/// How many records are in each stage.
#[derive(Default)]
struct Counts {
    announced: u32,
    placed: u32,
    registering: u32,
    reading: u32,
    assembling: u32,
}

impl Counts {
    #[inline]
    fn of<R: Resources>(&mut self, stage: &Stage<R>) -> &mut u32 {
        match stage {
            Stage::Announced(_) => &mut self.announced,
            Stage::Placed(_) => &mut self.placed,
            Stage::Registering(_) => &mut self.registering,
            Stage::Reading => &mut self.reading,
            Stage::Assembling(_) => &mut self.assembling,
        }
    }
}

struct Record<R: Resources> {
    id: TransferId,
    seq: u32,
    /// A part has none.
    purpose: Option<R::Purpose>,
    stage: Stage<R>,
}

enum Direct<A> {
    Unasked,
    /// Dropping the peer's anchor would tell it that we deliver nothing more of what we read.
    Offered {
        _anchor: A,
        unconfirmed: u32,
    },
    Declined,
}

pub struct Inbound<R: Resources> {
    limits: ReadLimits,
    direct: Direct<R::Remote>,
    /// Oldest first. Each has taken its credit, and is a send in progress at the peer.
    records: VecDeque<Record<R>>,
    /// None of the records before this index is announced or placed.
    started: usize,
    counts: Counts,
    /// The records that are not parts.
    bodies: u32,
    next_id: u64,
}

impl<R: Resources> Inbound<R> {
    pub fn new(limits: ReadLimits) -> Self {
        let (records, counts) = Default::default();
        Self { limits, direct: Direct::Unasked, records, started: 0, counts, bodies: 0, next_id: 0 }
    }

    /// The bodies that have memory, and have not arrived.
    #[inline]
    pub fn fetches(&self) -> u32 {
        self.bodies - self.counts.announced
    }

    #[inline]
    pub fn bodies(&self) -> u32 {
        self.bodies
    }

    pub fn reading(&self) -> u32 {
        self.counts.reading
    }

    /// How many records have ended.
    pub fn ended(&self) -> u64 {
        self.next_id - self.records.len() as u64
    }

    /// Returns true if a record needs memory or a place in the queue pair.
    #[inline]
    pub fn has_waiting(&self) -> bool {
        self.counts.announced + self.counts.placed > 0
    }

    #[inline]
    fn has_place(&self) -> bool {
        self.counts.reading + self.counts.registering < self.limits.reads
    }

    /// Returns true if a body would start as soon as the pool had memory for it.
    #[inline]
    pub fn wants_memory(&self) -> bool {
        self.counts.announced > 0 && self.fetches() < self.limits.fetches && self.has_place()
    }

    /// Lowers the limit, so that the answers to frames which have passed a body do not wait for that body in the card.
    #[inline]
    pub fn keep_send_queue_moving(&mut self) {
        self.limits.reads = self.limits.reads.min(CARD_DEPTH);
    }

    /// Adds a body of frame `seq`, or without a `purpose`, one of its parts.
    #[inline]
    pub fn push(&mut self, seq: u32, purpose: Option<R::Purpose>, stage: Stage<R>) {
        *self.counts.of(&stage) += 1;
        self.bodies += u32::from(purpose.is_some());
        self.records.push_back(Record { id: TransferId(self.next_id), seq, purpose, stage });
        self.next_id += 1;
    }

    /// Takes the stage of the oldest record that can go on. That is [`Stage::Reading`] from now on, unless the caller sets another.
    ///
    /// Bodies get the pool's memory in their order, because a later one would occupy the quota until the earlier ones are delivered.
    #[inline]
    pub fn start_next(&mut self, pool_has_memory: bool) -> Option<(TransferId, Stage<R>)> {
        let takes_memory = pool_has_memory && self.wants_memory();
        if !takes_memory && (self.counts.placed == 0 || !self.has_place()) {
            return None;
        }

        let mut at = self.started;
        loop {
            match self.records[at].stage {
                Stage::Announced(_) if !takes_memory => {}
                Stage::Announced(_) | Stage::Placed(_) => break,
                _ => self.started += usize::from(self.started == at),
            }
            at += 1;
        }
        Some((self.records[at].id, self.replace(at, Stage::Reading)))
    }

    /// Does the same for a record whose registration `is_over`.
    #[inline]
    pub fn start_registered(&mut self, is_over: impl Fn(&R::Registration) -> bool) -> Option<(TransferId, Stage<R>)> {
        if self.counts.registering == 0 {
            return None;
        }
        let at = self.records.iter().position(|it| matches!(&it.stage, Stage::Registering(wait) if is_over(wait)))?;
        Some((self.records[at].id, self.replace(at, Stage::Reading)))
    }

    pub fn set(&mut self, id: TransferId, stage: Stage<R>) {
        let Some(at) = self.index(id) else { return };
        self.started = self.started.min(at);
        self.replace(at, stage);
    }

    /// The number of a body's frame, and its purpose.
    #[inline]
    pub fn body(&self, id: TransferId) -> Option<(u32, &R::Purpose)> {
        let record = &self.records[self.index(id)?];
        Some((record.seq, record.purpose.as_ref()?))
    }

    pub fn assembly(&mut self, seq: u32) -> Option<(TransferId, &mut R::Assembly)> {
        self.records.iter_mut().find_map(|record| match &mut record.stage {
            Stage::Assembling(assembly) if record.seq == seq => Some((record.id, assembly)),
            _ => None,
        })
    }

    /// Ends a record, and returns the number of its frame, its purpose and its last stage.
    #[inline]
    pub fn finish(&mut self, id: TransferId) -> Option<(u32, Option<R::Purpose>, Stage<R>)> {
        let at = self.index(id)?;
        if at > 0 {
            move_to_front(&mut self.records, at);
        }
        let record = self.records.pop_front()?;

        self.started -= usize::from(at < self.started);
        self.bodies -= u32::from(record.purpose.is_some());
        *self.counts.of(&record.stage) -= 1;
        Some((record.seq, record.purpose, record.stage))
    }

    #[inline]
    fn index(&self, id: TransferId) -> Option<usize> {
        // This guess is right unless a record before it has ended out of order.
        let guess = id.0.wrapping_sub(self.records.front()?.id.0) as usize;
        if self.records.get(guess).is_some_and(|record| record.id == id) {
            return Some(guess);
        }
        self.records.binary_search_by_key(&id, |record| record.id).ok()
    }

    #[inline]
    fn replace(&mut self, at: usize, stage: Stage<R>) -> Stage<R> {
        let current = &mut self.records[at].stage;
        *self.counts.of(&stage) += 1;
        *self.counts.of(current) -= 1;
        mem::replace(current, stage)
    }

    /// Returns the length to offer, if the peer's anchor is kept.
    ///
    /// # Errors
    /// The peer has sent one before.
    pub fn on_anchor(&mut self, anchor: R::Remote) -> Result<Option<u32>> {
        if !matches!(self.direct, Direct::Unasked) {
            return Err(Error::new(ErrorKind::Protocol, "the peer asks for direct reads a second time"));
        }
        self.direct =
            self.limits.direct.map_or(Direct::Declined, |_| Direct::Offered { _anchor: anchor, unconfirmed: 0 });
        Ok(self.limits.direct)
    }

    /// Counts the announcement of a direct read until [`Self::on_receipt_sent`].
    ///
    /// # Errors
    /// The peer exceeds what it was offered.
    #[inline]
    pub fn admit_direct(&mut self, len: u32) -> Result<()> {
        match &mut self.direct {
            Direct::Offered { unconfirmed: count @ ..MAX_UNCONFIRMED, .. } if Some(len) <= self.limits.direct => {
                *count += 1;
                Ok(())
            }
            _ => Err(Error::new(ErrorKind::Protocol, "the peer announces more direct reads than it was offered")),
        }
    }

    #[inline]
    pub fn on_receipt_sent(&mut self) {
        if let Direct::Offered { unconfirmed, .. } = &mut self.direct {
            *unconfirmed -= 1;
        }
    }

    /// Ends all records, drops the peer's anchor, and returns the purposes of the bodies.
    pub fn close(&mut self) -> impl Iterator<Item = R::Purpose> + use<R> {
        let closed = Self { direct: Direct::Declined, next_id: self.next_id, ..Self::new(self.limits) };
        mem::replace(self, closed).records.into_iter().filter_map(|record| record.purpose)
    }
}
