//! The rule by which a channel chooses a server: draw two, and take the one with the lower `latency x (calls in flight + 1)`.
//!
//! Nothing here has a clock, a socket or a thread. Times and random numbers come in, so `tests/simulation` runs this very
//! file.
//!
//! A server that keeps failing is ejected, and its estimate is dropped. The estimate alone avoids such servers only
//! while they are a minority, because a failing majority would set the median with which all are compared. A refusal
//! raises the estimate too. A server that refuses at once has no calls in flight, so it would otherwise attract calls
//! until the retry budget is empty.
//!
//! The rule has no slow start and no load reports, which do not improve on it in `tests/simulation`. A change must meet the thresholds
//! there.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use fastrand::Rng;

/// The time between two rounds of [`Choice::upkeep`].
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// Without answers, a latency moves half way to the median in so many ticks. The next answer after that replaces it.
const HALF_LIFE: u32 = 10;

/// A failure counts as so many times the latency. Otherwise a server that fails fast would attract calls.
const FAILURE: f32 = 8.0;

/// The same for a refusal, which costs the caller only another attempt.
const REFUSAL: f32 = 2.0;

/// A server with so many times the median latency is passed over.
const OUTLIER: f32 = 100.0;

/// Nanoseconds. No server with a lower latency is passed over: a busy machine causes such delays by itself.
const LEAST_OUTLIER: f32 = 1e7;

/// Nanoseconds. A failure counts as no more, so that its server is tried again soon. Slow services get a higher limit,
/// because a failing server must be able to stay an outlier for some seconds.
const LONGEST_FAILURE: f32 = 1e9;

/// So many failures or refusals in a row eject a server. It then gets one call at a time, with pauses, until it answers.
const EJECT_AFTER: u32 = 10;

/// Failures lead there only while some server has had none in so many attempts. Otherwise the requests are probably at fault,
/// and ejecting servers would overload the rest.
const HEALTHY_AFTER: u64 = 20;

/// The ticks before each call to an ejected server. The last one bounds how long a server is unused after it has recovered.
const PROBE_PAUSES: [u32; 5] = [1, 1, 4, 16, 50];

/// The failures that a server counts as having if it hangs. Each call to it costs a timeout, so it skips the short pauses.
const HANGS: u32 = EJECT_AFTER + 3;

/// After so many draws of servers that cannot take the call, all servers are looked at.
const DRAWS: usize = 8;

/// The bits of [`Load::attempts`] that count the attempts in flight.
const FLIGHT_BITS: u32 = 24;

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The call succeeded.
    Answered,
    /// The handler's error is about the request, and says nothing about the server.
    Rejected,
    /// The server answered that it is unavailable, or lacks the method.
    Unavailable,
    /// There was no answer in time, the connection ended, or the server has a defect.
    Failed,
    /// The server did not start the call, because it is stopping or has too much to do.
    Refused,
    /// The caller gave up, or another attempt was answered first.
    Cancelled,
}

impl Outcome {
    /// The outcome for a caller that has chosen the server itself, and may just be asking whether it has a method.
    #[inline]
    pub(crate) fn of_chosen_server(self) -> Self {
        if self == Self::Unavailable { Self::Rejected } else { self }
    }
}

#[derive(Debug, Default)]
struct Nanos(AtomicU32);

impl Nanos {
    #[inline]
    fn get(&self) -> f32 {
        f32::from_bits(self.0.load(Relaxed))
    }

    #[inline]
    fn set(&self, nanos: f32) {
        self.0.store(nanos.to_bits(), Relaxed);
    }
}

/// What a client knows of a server, in one cache line.
///
/// Only `attempts` and `streams` are exact. The other fields are estimates that guard no memory: if two threads write at the same moment,
/// one answer does not count, or two attempts are timed.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Load {
    /// The attempts in flight, and above them those that began.
    attempts: AtomicU64,
    /// A moving average over eight answers; 0 before the first.
    latency: Nanos,
    /// The median latency of all servers; 0 while it is unknown.
    median: Nanos,
    /// The last timed answer, and the median of that over all servers. Failures raise neither.
    answer: Nanos,
    median_answer: Nanos,
    /// Failures and refusals since the last answer.
    failures: AtomicU32,
    /// On a ring, the key of the last of them.
    failed_key: AtomicU32,
    /// From this many finished attempts on, the server counts as healthy.
    healthy_from: AtomicU64,
    /// No server is healthy.
    all_fail: AtomicBool,
    /// The attempts that have opened a stream. `attempts` counts them until the stream ends.
    streams: AtomicU32,
    /// Ticks since the last answer.
    quiet: AtomicU32,
    /// One attempt at a time is timed. If all were, one pause would count once for each call that waited in it.
    /// These are the ticks that the timed one has left, or 0 if there is none. An ejected server gets no call until
    /// this is 0, so it also holds the pause before the next one.
    timing: AtomicU32,
}

impl Load {
    /// An attempt begins. Returns whether it is the one that is timed.
    #[inline]
    pub(crate) fn begin(&self) -> bool {
        self.attempts.fetch_add(1 << FLIGHT_BITS | 1, Relaxed);
        let is_timed = self.timing.load(Relaxed) == 0;
        if is_timed {
            self.timing.store(HALF_LIFE, Relaxed);
        }
        is_timed
    }

    /// An attempt has ended after so many nanoseconds. `key` identifies its key on a ring, and is 0 elsewhere.
    #[inline]
    pub(crate) fn end(&self, is_timed: bool, outcome: Outcome, nanos: u64, key: u16) {
        self.attempts.fetch_sub(1, Relaxed);
        if is_timed {
            self.timing.store(0, Relaxed);
        }
        let took = (nanos as i64 | 1) as f32;
        if outcome != Outcome::Answered {
            return self.end_badly(is_timed, outcome, took, key);
        }
        if self.failures.load(Relaxed) != 0 {
            self.clear_failures();
        }
        if is_timed {
            self.answer.set(took);
            self.learn(took);
        } else {
            self.quiet.store(0, Relaxed);
        }
    }

    #[cold]
    fn end_badly(&self, is_timed: bool, outcome: Outcome, took: f32, key: u16) {
        let (latency, median, failures) = (self.latency.get(), self.median.get(), self.failures.load(Relaxed));
        let longest = self.longest();
        if let Outcome::Rejected | Outcome::Cancelled = outcome {
            // An answer would have taken even longer.
            let counts = if outcome == Outcome::Rejected { is_timed } else { failures < EJECT_AFTER };
            if counts && median > 0.0 && took > self.expected() {
                self.learn(took.min(longest));
            }
            if outcome == Outcome::Rejected {
                self.clear_failures();
            }
            return;
        }
        // The failures of one key count once, because the fault may lie with the key.
        let is_same_key = self.failed_key.swap(key.into(), Relaxed) == key.into() && key != 0 && failures > 0;
        let ticks = took / TICK.as_nanos() as f32;
        let was_silent = ticks >= 1.0 && self.quiet.load(Relaxed) as f32 >= (ticks - 1.0).max(2.0);
        let hangs = was_silent && self.is_late(took) && (key == 0 || failures > 0 && !is_same_key);
        self.healthy_from.store(self.finished() + HEALTHY_AFTER, Relaxed);
        let counts = !is_same_key && (failures == 0 || !self.all_fail.load(Relaxed));
        let failures_now = failures.saturating_add(counts.into()).max(if hangs { HANGS } else { 0 });
        if failures_now < EJECT_AFTER {
            self.failures.store(failures_now, Relaxed);
            let (factor, usual) = (if outcome == Outcome::Refused { REFUSAL } else { FAILURE }, latency.max(median));
            if usual > 0.0 {
                self.learn(took.max(factor * usual).min(longest).max(latency));
            }
        } else if failures < EJECT_AFTER || is_timed {
            self.eject(failures_now);
        }
    }

    /// The most nanoseconds that a failure or a stream's first message counts as.
    fn longest(&self) -> f32 {
        LONGEST_FAILURE.max(10.0 * OUTLIER * self.median_answer.get())
    }

    /// Returns true if `took`, in nanoseconds, is far above the median latency.
    fn is_late(&self, took: f32) -> bool {
        self.median_answer.get() > 0.0 && took > FAILURE * self.median_answer.get()
    }

    /// The latency is dropped, so that a majority of failing servers does not become the median.
    fn eject(&self, failures: u32) {
        self.failures.store(failures, Relaxed);
        self.timing.store(PROBE_PAUSES[((failures - EJECT_AFTER) as usize).min(PROBE_PAUSES.len() - 1)], Relaxed);
        self.latency.set(0.0);
    }

    #[cold]
    fn clear_failures(&self) {
        if self.failures.swap(0, Relaxed) >= EJECT_AFTER {
            self.timing.store(0, Relaxed);
        }
    }

    #[inline]
    fn learn(&self, took: f32) {
        let before = self.latency.get();
        let is_recent = before > 0.0 && self.quiet.load(Relaxed) <= HALF_LIFE;
        self.latency.set(if is_recent { before + (took - before) / 8.0 } else { took });
        self.quiet.store(0, Relaxed);
    }

    /// The server has a new connection, and counts with the median until it answers.
    pub(crate) fn forget(&self) {
        self.latency.set(0.0);
        self.clear_failures();
    }

    /// Counts an attempt as an open stream, which waits for no answer and may be quiet for as long as it likes. Returns true if the
    /// stream is the probe of an ejected server. Any other one lets the next attempt be timed.
    pub(crate) fn open_stream(&self, is_timed: bool) -> bool {
        self.streams.fetch_add(1, Relaxed);
        self.quiet.store(0, Relaxed);
        let is_probe = is_timed && self.failures.load(Relaxed) >= EJECT_AFTER;
        if is_timed && !is_probe {
            self.timing.store(0, Relaxed);
        }
        is_probe
    }

    /// Learns the latency of an open stream. The server's failures stay, because the stream may still fail.
    pub(crate) fn note_stream_latency(&self, nanos: u64) {
        if self.failures.load(Relaxed) < EJECT_AFTER {
            let took = ((nanos as i64 | 1) as f32).min(self.longest());
            self.answer.set(took);
            self.learn(took);
        }
    }

    /// Ends the attempt of an [open stream](Self::open_stream), whose latency was `nanos`.
    pub(crate) fn end_stream(&self, is_probe: bool, outcome: Outcome, nanos: u64, key: u16) {
        self.end(is_probe, outcome, nanos.min(self.longest() as u64), key);
        self.streams.fetch_sub(1, Relaxed);
    }

    /// The latency, or else the median. Until there is a median, it is the same for all servers.
    #[inline]
    fn expected(&self) -> f32 {
        match (self.latency.get(), self.median.get()) {
            (_, median) if median.to_bits() == 0 => 1.0,
            (latency, median) if latency.to_bits() == 0 => median,
            (latency, _) => latency,
        }
    }

    /// The latency with failures counted in, if there is one.
    pub(crate) fn rating(&self) -> Option<Duration> {
        let nanos = if self.failures.load(Relaxed) < EJECT_AFTER { self.latency.get() } else { LONGEST_FAILURE };
        Some(Duration::from_nanos(nanos as u64)).filter(|rating| !rating.is_zero())
    }

    /// The attempts that wait for their answer.
    pub(crate) fn in_flight(&self) -> u32 {
        self.active().saturating_sub(self.streams.load(Relaxed))
    }

    /// Those, and the open streams.
    #[inline]
    fn active(&self) -> u32 {
        (self.attempts.load(Relaxed) & ((1 << FLIGHT_BITS) - 1)) as u32
    }

    pub(crate) fn begun(&self) -> u64 {
        self.attempts.load(Relaxed) >> FLIGHT_BITS
    }

    fn finished(&self) -> u64 {
        self.begun().saturating_sub(self.in_flight().into())
    }

    /// Returns true if the server keeps failing and its next probe is not due yet.
    #[inline]
    pub(crate) fn is_ejected(&self) -> bool {
        self.failures.load(Relaxed) >= EJECT_AFTER && self.timing.load(Relaxed) > 0
    }

    /// Returns true if the server is ejected, or far slower than the median.
    #[inline]
    pub(crate) fn is_outlier(&self) -> bool {
        let latency = self.latency.get();
        self.is_ejected()
            || latency > LEAST_OUTLIER && (f32::MIN_POSITIVE..latency / OUTLIER).contains(&self.median.get())
    }
}

/// A server that can be chosen.
#[derive(Debug)]
pub(crate) struct Candidate<T> {
    pub(crate) server: T,
    pub(crate) load: Arc<Load>,
    weight: u32,
    is_near: bool,
    /// What a call in flight counts: the mean weight, divided by this server's.
    unit: f32,
    /// Its column among those of all servers.
    column: Column,
}

impl<T> Candidate<T> {
    pub(crate) fn new(server: T, load: Arc<Load>, weight: u32, is_near: bool) -> Self {
        Self { server, load, weight: weight.max(1), is_near, unit: 1.0, column: Column::default() }
    }

    /// This server, unless the other costs less.
    #[inline]
    fn or_cheaper<'a>(&'a self, other: &'a Self) -> &'a Self {
        let (own, others) = (self.load.latency.get(), other.load.latency.get());
        if own.to_bits() == 0 || others.to_bits() == 0 {
            return self.or_likely_cheaper(other);
        }
        if other.cost(others) < self.cost(own) { other } else { self }
    }

    /// The same if one of them has not answered yet.
    #[cold]
    fn or_likely_cheaper<'a>(&'a self, other: &'a Self) -> &'a Self {
        if other.cost(other.load.expected()) < self.cost(self.load.expected()) { other } else { self }
    }

    #[inline]
    fn cost(&self, latency: f32) -> f32 {
        latency * (self.load.active() as f32 * self.unit + 1.0)
    }
}

/// A column of an alias table, which draws by weight in constant time (Walker's method). All columns are equally likely.
#[derive(Debug, Clone, Copy, Default)]
struct Column {
    /// The part of the column that belongs to `own`, of 2^32. The rest belongs to `other`.
    part: u32,
    own: u32,
    other: u32,
}

/// Makes the alias table of those candidates that `belongs` accepts.
fn columns<T>(all: &[Candidate<T>], belongs: impl Fn(&Candidate<T>) -> bool) -> Vec<Column> {
    let these = (0..).zip(all).filter(|(_, candidate)| belongs(candidate));
    let mut columns: Vec<_> = these.map(|(own, _)| Column { part: u32::MAX, own, other: own }).collect();
    let weights = columns.iter().map(|column| u64::from(all[column.own as usize].weight));
    let full: u64 = weights.clone().sum();
    let mut left: Vec<u64> = weights.map(|weight| weight * columns.len() as u64).collect();
    let (mut small, mut large): (Vec<_>, Vec<_>) = (0..columns.len()).partition(|at| left[*at] < full);
    while let (Some(low), Some(high)) = (small.pop(), large.pop()) {
        columns[low].part = ((u128::from(left[low]) << 32) / u128::from(full)) as u32;
        columns[low].other = columns[high].own;
        left[high] -= full - left[low];
        if left[high] < full { small.push(high) } else { large.push(high) }
    }
    columns
}

type Fits<'a, T> = &'a dyn Fn(&Candidate<T>) -> bool;

/// Servers to choose from. Each way to choose takes `is_free`, which says whether a server can take the call.
#[derive(Debug)]
pub(crate) struct Choice<T> {
    all: Vec<Candidate<T>>,
    /// Empty if no server is nearer than another.
    near: Vec<Column>,
    /// There are several servers, with one weight and none nearer than another.
    is_even: bool,
    turn: AtomicUsize,
}

impl<T> Choice<T> {
    pub(crate) fn new(mut all: Vec<Candidate<T>>, rng: &mut Rng) -> Self {
        let mean = all.iter().map(|candidate| f64::from(candidate.weight)).sum::<f64>() / all.len() as f64;
        all.iter_mut().for_each(|candidate| candidate.unit = (mean / f64::from(candidate.weight)) as f32);
        columns(&all, |_| true).into_iter().zip(&mut all).for_each(|(column, candidate)| candidate.column = column);
        let any_far = all.iter().any(|candidate| !candidate.is_near);
        Self {
            is_even: all.len() > 1
                && all.iter().all(|one| (one.weight, one.is_near) == (all[0].weight, all[0].is_near)),
            near: columns(&all, |candidate| any_far && candidate.is_near),
            turn: AtomicUsize::new(rng.usize(..=all.len())),
            all,
        }
    }

    pub(crate) fn all(&self) -> &[Candidate<T>] {
        &self.all
    }

    pub(crate) fn weight(&self) -> u64 {
        self.all.iter().map(|candidate| u64::from(candidate.weight)).sum()
    }

    /// The server at a spot of the alias table: the upper half is the column, and the lower half the height in it.
    #[inline]
    fn at(&self, spot: u64) -> Option<&Candidate<T>> {
        let own = self.all.get((spot >> 32) as usize)?;
        if spot as u32 <= own.column.part { Some(own) } else { self.all.get(own.column.other as usize) }
    }

    #[inline]
    fn draw_near(&self, random: u64) -> Option<&Candidate<T>> {
        let spot = random * self.near.len() as u64;
        let column = self.near.get((spot >> 32) as usize)?;
        let near = self.all.get(if spot as u32 <= column.part { column.own } else { column.other } as usize);
        near.filter(|near| !near.load.is_outlier())
    }

    fn draw(&self, rng: &mut Rng, fits: impl Fn(&Candidate<T>) -> bool) -> Option<&Candidate<T>> {
        let drawn = (0..DRAWS)
            .find_map(|_| self.at(u64::from(rng.u32(..)) * self.all.len() as u64).filter(|drawn| fits(drawn)));
        drawn.or_else(|| {
            let (before, after) = self.all.split_at(rng.usize(..=self.all.len()));
            after.iter().chain(before).find(|candidate| fits(candidate))
        })
    }

    /// The better of two servers, whether it is free or not. One of them is near, if a near one is fit for calls.
    #[inline(always)]
    pub(crate) fn better_of_any_two(&self, random: u64) -> Option<&Candidate<T>> {
        let spot = u64::from(random as u32) * self.all.len() as u64;
        if self.is_even {
            let (first, last) = ((spot >> 32) as usize, self.all.len() - 1);
            let second = (((random >> 32) * last as u64) >> 32) as usize;
            return Some(self.all[first].or_cheaper(&self.all[if second == first { last } else { second }]));
        }
        let first = self.at(spot)?;
        let is_other = |second: &&Candidate<T>| !std::ptr::eq(*second, first);
        let near = if self.near.is_empty() { None } else { self.draw_near(random >> 32).filter(is_other) };
        let second = near.or_else(|| {
            // Any column but the first one's.
            let other = (random >> 32) * (self.all.len() as u64 - 1);
            self.at(other + (u64::from(other >> 32 >= spot >> 32) << 32)).filter(is_other)
        });
        Some(second.map_or_else(|| self.or_another(first, random, &|_| true), |second| first.or_cheaper(second)))
    }

    /// The better of two servers that are free. It is an outlier only if no other is free.
    pub(crate) fn better_of_two(&self, rng: &mut Rng, is_free: impl Fn(&T) -> bool) -> Option<&Candidate<T>> {
        let is_good = |drawn: &Candidate<T>| !drawn.load.is_outlier() && is_free(&drawn.server);
        let better = self.better_of_any_two(rng.u64(..)).filter(|better| is_good(better));
        let mut among = |fits: Fits<'_, T>| Some(self.or_another(self.draw(rng, fits)?, rng.u64(..), fits));
        better.or_else(|| among(&is_good)).or_else(|| among(&|drawn| is_free(&drawn.server)))
    }

    /// The better of `first` and another server.
    #[cold]
    fn or_another<'a>(&'a self, first: &'a Candidate<T>, seed: u64, fits: Fits<'_, T>) -> &'a Candidate<T> {
        let fits = |second: &Candidate<T>| !std::ptr::eq(second, first) && fits(second);
        let second = if self.all.len() > 1 { self.draw(&mut Rng::with_seed(seed), fits) } else { None };
        second.map_or(first, |second| first.or_cheaper(second))
    }

    /// A server drawn by weight. It is an outlier only if no other is free.
    pub(crate) fn by_weight(&self, rng: &mut Rng, is_free: impl Fn(&T) -> bool) -> Option<&Candidate<T>> {
        let good = self.draw(rng, |drawn| !drawn.load.is_outlier() && is_free(&drawn.server));
        good.or_else(|| self.draw(rng, |drawn| is_free(&drawn.server)))
    }

    /// The server whose turn it is. All others share the turns of an outlier.
    pub(crate) fn in_turn(&self, rng: &mut Rng, is_free: impl Fn(&T) -> bool) -> Option<&Candidate<T>> {
        let next = &self.all[self.turn.fetch_add(1, Relaxed).checked_rem(self.all.len())?];
        if !next.load.is_outlier() && is_free(&next.server) { Some(next) } else { self.by_weight(rng, is_free) }
    }

    /// Ejects servers that leave several calls unanswered for a second, without waiting for their timeouts. This comes before
    /// each [`Self::upkeep`], except on a ring, where slow calls must not move keys.
    pub(crate) fn eject_silent(&self, ticks: u32) {
        for Candidate { load, .. } in &self.all {
            let expires = (1..=ticks).contains(&load.timing.load(Relaxed)) && load.failures.load(Relaxed) < EJECT_AFTER;
            let is_silent = load.in_flight() > 1 && load.quiet.load(Relaxed) >= HALF_LIFE / 2;
            if expires && is_silent && load.is_late((TICK * HALF_LIFE).as_nanos() as f32) {
                load.eject(HANGS);
            }
        }
    }

    /// Finds the median latency, and moves servers without answers towards it, so that they are tried again. `ticks` have
    /// passed since the last time.
    pub(crate) fn upkeep(&self, ticks: u32) {
        let loads = || self.all.iter().map(|candidate| &candidate.load);
        // Of two servers, the slower one decides how much a failure may count, and can be an outlier itself.
        let median_answer = median(loads().map(|load| load.answer.get()), true);
        let median = median(loads().map(|load| load.latency.get()), false);
        let all_fail = loads().all(|load| load.finished() < load.healthy_from.load(Relaxed));
        let stays = 0.5_f32.powf(ticks as f32 / HALF_LIFE as f32);
        for load in loads() {
            load.all_fail.store(all_fail, Relaxed);
            load.median.set(median);
            load.median_answer.set(median_answer);
            let (latency, quiet) = (load.latency.get(), load.quiet.load(Relaxed));
            if quiet > 0 && latency > 0.0 {
                load.latency.set(median + (latency - median) * stays);
            }
            // A timed attempt may never end. Another one is timed then.
            let _ = load.timing.try_update(Relaxed, Relaxed, |left| Some(left.saturating_sub(ticks)));
            load.quiet.store(quiet.saturating_add(ticks), Relaxed);
        }
    }
}

/// The median of the times that are known, or 0. Of two in the middle, it is the upper or the lower one.
fn median(times: impl Iterator<Item = f32>, is_upper: bool) -> f32 {
    let mut known: Vec<f32> = times.filter(|time| *time > 0.0).collect();
    let middle = known.len().checked_sub(1).map(|last| (last + usize::from(is_upper)) / 2);
    middle.map_or(0.0, |middle| *known.select_nth_unstable_by(middle, f32::total_cmp).1)
}
