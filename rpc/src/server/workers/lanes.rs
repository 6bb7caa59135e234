//! Which job of a pool runs next.
//!
//! Each method has a lane, and the lanes take turns. So a flood of one method delays the call of another only until a thread is free.
//! Two rules keep threads free while handlers block: a lane leaves some to the others, and new calls leave some to handlers that resume,
//! which may hold the lock that the blocked ones wait for. Both take a part of the threads that are left, so they hold in any order of floods.

use std::collections::{BTreeMap, VecDeque};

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
}

/// Names a job while it waits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    lane: usize,
    number: u64,
}

struct Lane<T> {
    /// By their stage, and then by their number, which grows.
    jobs: [BTreeMap<u64, T>; 2],
    /// By their stage.
    running: [usize; 2],
}

impl<T> Lane<T> {
    fn threads(&self) -> usize {
        self.running.iter().sum()
    }

    fn is_empty(&self) -> bool {
        self.jobs.iter().all(BTreeMap::is_empty)
    }
}

pub(super) struct Lanes<T> {
    max_threads: usize,
    all: Vec<Lane<T>>,
    /// The lanes that have jobs, in the order of their turns.
    turns: VecDeque<usize>,
    pushed: u64,
    pub(super) queued: usize,
    pub(super) running: usize,
}

impl<T> Lanes<T> {
    pub(super) fn new(max_threads: usize) -> Self {
        Self { max_threads, all: Vec::new(), turns: VecDeque::new(), pushed: 0, queued: 0, running: 0 }
    }

    pub(super) fn push(&mut self, lane: usize, stage: Stage, job: T) -> Key {
        if lane >= self.all.len() {
            self.all.resize_with(lane + 1, || Lane { jobs: Default::default(), running: [0; 2] });
        }
        if self.all[lane].is_empty() {
            self.turns.push_back(lane);
        }

        self.pushed += 1;
        self.queued += 1;
        self.all[lane].jobs[stage as usize].insert(self.pushed, job);
        Key { lane, number: self.pushed }
    }

    /// Takes a job out if it is new, and still waits.
    pub(super) fn remove(&mut self, key: Key) -> Option<T> {
        let lane = &mut self.all[key.lane];
        let job = lane.jobs[Stage::New as usize].remove(&key.number)?;
        if lane.is_empty() {
            self.turns.retain(|turn| *turn != key.lane);
        }

        self.queued -= 1;
        Some(job)
    }

    /// Returns true if a lane may have a further thread for a job at this stage.
    fn has_thread_for(&self, lane: &Lane<T>, stage: Stage) -> bool {
        let own = lane.running[stage as usize];
        let left = self.max_threads - self.running + own;
        own < stage.part_of(left) && lane.threads() < Stage::Resumed.part_of(self.max_threads)
    }

    /// The stage of the lane's oldest job that may run.
    fn next_of(&self, lane: usize) -> Option<Stage> {
        let lane = &self.all[lane];
        let allowed = [Stage::New, Stage::Resumed].into_iter().filter(|stage| self.has_thread_for(lane, *stage));
        let firsts = allowed.filter_map(|stage| Some((*lane.jobs[stage as usize].first_key_value()?.0, stage)));
        firsts.min_by_key(|(number, _)| *number).map(|(_, stage)| stage)
    }

    pub(super) fn has_next(&self) -> bool {
        self.turns.iter().any(|lane| self.next_of(*lane).is_some())
    }

    /// Takes the next job. It counts as running until [`Self::finish`].
    pub(super) fn pop(&mut self) -> Option<(Class, T)> {
        let (at, stage) = self.turns.iter().enumerate().find_map(|(at, lane)| Some((at, self.next_of(*lane)?)))?;
        let index = self.turns.remove(at)?;
        let lane = &mut self.all[index];
        let (_, job) = lane.jobs[stage as usize].pop_first()?;
        if !lane.is_empty() {
            self.turns.push_back(index);
        }

        lane.running[stage as usize] += 1;
        self.running += 1;
        self.queued -= 1;
        Some((Class { lane: index, stage }, job))
    }

    pub(super) fn finish(&mut self, Class { lane, stage }: Class) {
        self.all[lane].running[stage as usize] -= 1;
        self.running -= 1;
    }

    /// How many of `width` threads the other lanes leave to this one. If they have all, it still gets its turns.
    pub(super) fn share(&self, lane: usize, width: usize) -> f64 {
        let others = self.running - self.all.get(lane).map_or(0, Lane::threads);
        match width.saturating_sub(others).min(Stage::New.part_of(self.max_threads - others)) {
            0 => width as f64 / self.turns.len().max(width) as f64,
            left => left as f64,
        }
    }
}
