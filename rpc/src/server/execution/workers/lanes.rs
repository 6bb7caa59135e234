//! Which job of a pool runs next.
//!
//! Each method has a lane, and the lanes take turns. So a flood of one method delays the call of another only until a thread is free.
//! Two rules keep threads free while handlers block: a lane leaves some to the others, and new calls leave some to handlers that resume,
//! which may hold the lock that the blocked ones wait for. Both take a part of the threads that are left, so they hold in any order of floods.
//! Within that part, a [`Saturation`] keeps a lane from taking threads that finish no more work.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use super::saturation::{Due, Saturation, Started};

/// A lane gets no further thread once it has so many for each that is left. So one alone takes four fifths, and the next one four
/// fifths of the rest.
const TAKEN_PER_FREE: usize = 4;

/// One in so many of the threads that are left is only for handlers that resume.
const RESERVED_PART: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The handler has not started.
    New,
    Resumed,
}

impl Stage {
    /// How many of the threads that are `left` one lane may have for such jobs.
    fn part_of(self, left: usize) -> usize {
        let open = match self {
            Self::New => left - left / RESERVED_PART,
            Self::Resumed => left,
        };
        open - open / (TAKEN_PER_FREE + 1)
    }
}

/// Where a job counts while it runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Class {
    lane: usize,
    stage: Stage,
    started: Option<Started>,
}

/// Names a job while it waits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    lane: usize,
    number: u64,
}

/// The jobs of one lane at one stage.
struct Jobs<T> {
    /// By their number, which grows.
    waiting: BTreeMap<u64, (T, Option<Due>)>,
    running: usize,
    saturation: Saturation,
}

impl<T> Jobs<T> {
    /// Returns true if the oldest job has to wait, because another thread would finish no more work.
    fn is_limited(&self, now: Instant) -> bool {
        self.waiting.first_key_value().is_some_and(|(_, (_, due))| self.saturation.holds(*due, now))
    }
}

/// By their stage.
struct Lane<T>([Jobs<T>; 2]);

impl<T> Lane<T> {
    fn new(now: Instant) -> Self {
        let jobs = || Jobs { waiting: BTreeMap::new(), running: 0, saturation: Saturation::new(now) };
        Self([jobs(), jobs()])
    }

    fn threads(&self) -> usize {
        self.0.iter().map(|jobs| jobs.running).sum()
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(|jobs| jobs.waiting.is_empty())
    }
}

pub(super) struct Lanes<T> {
    pub(super) max_threads: usize,
    /// See [`Self::advance`].
    now: Instant,
    all: Vec<Lane<T>>,
    /// The lanes that have jobs, in the order of their turns.
    turns: VecDeque<usize>,
    pushed: u64,
    pub(super) queued: usize,
    pub(super) running: usize,
}

impl<T> Lanes<T> {
    pub(super) fn new(max_threads: usize, now: Instant) -> Self {
        let (all, turns) = Default::default();
        Self { max_threads, now, all, turns, pushed: 0, queued: 0, running: 0 }
    }

    /// Sets the time. Only the pool's threads do that, so whoever pushes a job reads no clock under the lock.
    pub(super) fn advance(&mut self, now: Instant) {
        self.now = now;
    }

    pub(super) fn push(&mut self, lane: usize, stage: Stage, due: Option<Due>, job: T) -> Key {
        if lane >= self.all.len() {
            self.all.resize_with(lane + 1, || Lane::new(self.now));
        }
        if self.all[lane].is_empty() {
            self.turns.push_back(lane);
        }

        self.pushed += 1;
        self.queued += 1;
        self.all[lane].0[stage as usize].waiting.insert(self.pushed, (job, due));
        Key { lane, number: self.pushed }
    }

    /// Takes a job out if it is new, and still waits.
    pub(super) fn remove(&mut self, key: Key) -> Option<T> {
        let lane = &mut self.all[key.lane];
        let (job, _) = lane.0[Stage::New as usize].waiting.remove(&key.number)?;
        if lane.is_empty() {
            self.turns.retain(|turn| *turn != key.lane);
        }

        self.queued -= 1;
        Some(job)
    }

    /// Returns true if a lane may have a further thread for a job at this stage.
    fn has_thread_for(&self, lane: &Lane<T>, stage: Stage) -> bool {
        let own = &lane.0[stage as usize];
        let left = self.max_threads - self.running + own.running;
        let has_part = own.running < stage.part_of(left) && lane.threads() < Stage::Resumed.part_of(self.max_threads);
        has_part && !own.is_limited(self.now)
    }

    /// The stage of the lane's oldest job that may run.
    fn next_of(&self, lane: usize) -> Option<Stage> {
        let lane = &self.all[lane];
        let allowed = [Stage::New, Stage::Resumed].into_iter().filter(|stage| self.has_thread_for(lane, *stage));
        let firsts = allowed.filter_map(|stage| Some((*lane.0[stage as usize].waiting.first_key_value()?.0, stage)));
        firsts.min_by_key(|(number, _)| *number).map(|(_, stage)| stage)
    }

    pub(super) fn has_next(&self) -> bool {
        self.turns.iter().any(|lane| self.next_of(*lane).is_some())
    }

    /// Returns true if a job waits that may run when time has passed, even if no other one ends.
    pub(super) fn has_limited(&self) -> bool {
        self.turns.iter().flat_map(|lane| &self.all[*lane].0).any(|jobs| jobs.is_limited(self.now))
    }

    /// Takes the next job. It counts as running until [`Self::finish`].
    pub(super) fn pop(&mut self) -> Option<(Class, T)> {
        let (at, stage) = self.turns.iter().enumerate().find_map(|(at, lane)| Some((at, self.next_of(*lane)?)))?;
        let index = self.turns.remove(at)?;
        let lane = &mut self.all[index];
        let jobs = &mut lane.0[stage as usize];
        let (_, (job, due)) = jobs.waiting.pop_first()?;
        jobs.running += 1;
        let started = jobs.saturation.start(due, self.now);
        if !lane.is_empty() {
            self.turns.push_back(index);
        }

        self.running += 1;
        self.queued -= 1;
        Some((Class { lane: index, stage, started }, job))
    }

    pub(super) fn finish(&mut self, Class { lane, stage, started }: Class) {
        let jobs = &mut self.all[lane].0[stage as usize];
        if let Some(started) = started {
            jobs.saturation.finish(started, self.now);
        }
        jobs.running -= 1;
        self.running -= 1;
    }

    /// How many of `width` threads the other lanes leave to this one. If they have all, it still gets its turns.
    pub(super) fn share(&self, lane: usize, width: usize) -> f64 {
        let lane = self.all.get(lane);
        // The threads of a saturated lane mostly wait for each other, so overload control has to measure how many work.
        if lane.is_some_and(|lane| lane.0.iter().any(|jobs| jobs.saturation.has_limit(self.now))) {
            return 1.0;
        }

        let others = self.running - lane.map_or(0, Lane::threads);
        match width.saturating_sub(others).min(Stage::New.part_of(self.max_threads - others)) {
            0 => width as f64 / self.turns.len().max(width) as f64,
            left => left as f64,
        }
    }
}
