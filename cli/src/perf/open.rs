//! Calls at a fixed rate, for `press` and `perf client --rate`: each call is due at its own time, whatever happened to earlier calls.
//!
//! Latency counts from when a call was due. If the server stalls for a second at 1000 calls/s, a thousand calls are late. A loop that
//! waits for each response would see only one slow call ("coordinated omission").

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use measure::Tally;
use ucrpc::{Dispatcher, Status, transport::spawn_local};

use super::{run::Run, schedule::Schedule, tasks::yield_now};
use crate::{exit::Failure, out::Progress, process::Interrupt, units};

/// Timers may fire this much late. The loop spins for the rest of the time.
const TIMER_SLACK: Duration = Duration::from_micros(1500);
/// How often a loop that waits for the next call looks for an interrupt.
const LOOK: Duration = Duration::from_millis(50);

/// Makes calls at a fixed rate.
pub(crate) struct OpenLoop {
    pub(crate) dispatcher: Dispatcher,
    /// How many calls may be in flight. Further calls wait, and their latency grows.
    pub(crate) limit: usize,
    /// How long late calls may still be made after the last one was due.
    pub(crate) grace: Duration,
    /// Ends the loop early, with the figures so far.
    pub(crate) interrupt: Interrupt,
}

/// What an [`OpenLoop`] calls.
pub(crate) trait Calls: 'static {
    /// Makes the call with the number `index`, which was `due` now or earlier.
    async fn make(&self, index: u64, due: Instant) -> Result<(), Status>;

    /// The grace period is over, and calls are still in flight. `unsent` says when those were due that will not be made.
    fn on_end(&self, _unsent: impl Iterator<Item = Instant>, _now: Instant) {}
}

impl<F: Fn(u64) -> Fut + 'static, Fut: Future<Output = Result<(), Status>>> Calls for F {
    async fn make(&self, index: u64, _: Instant) -> Result<(), Status> {
        self(index).await
    }
}

struct Shared<F> {
    run: Rc<Run>,
    schedule: Schedule,
    /// How many calls have been due.
    due: Cell<u64>,
    /// How many calls have been made.
    made: Cell<u64>,
    in_flight: Cell<usize>,
    /// No further calls are made.
    over: Cell<bool>,
    call: F,
}

impl OpenLoop {
    /// Makes the calls of a schedule.
    pub(crate) async fn run(&self, schedule: Schedule, progress: Progress, call: impl Calls) -> Result<Tally, Failure> {
        if self.interrupt.came() {
            return Err(Failure::new(crate::exit::Exit::Failed, "interrupted before the measurement started"));
        }
        let run = Run::begin_live(schedule.total(), progress);
        self.show_live(&run, schedule)?;
        let (due, made, in_flight, over) = Default::default();
        let shared = Rc::new(Shared { run: run.clone(), schedule, due, made, in_flight, over, call });
        let mut index = 0;
        while let Some(at) = schedule.at(index) {
            if !self.until(&run, run.start() + at).await {
                break;
            }
            index += 1;
            shared.due.set(index);
            if shared.in_flight.get() < self.limit {
                shared.in_flight.set(shared.in_flight.get() + 1);
                spawn_local(make_calls(shared.clone()))?;
            }
        }
        let time = if schedule.at(index).is_none() { schedule.total() } else { run.start().elapsed() };
        self.finish(&shared).await;
        let mut tally = run.finish()?;
        // The last call is answered before the last interval ends.
        tally.elapsed = tally.elapsed.max(time);
        Ok(tally)
    }

    /// Waits for the calls in flight. Late calls are still made within the grace period.
    async fn finish(&self, shared: &Shared<impl Calls>) {
        let last = Instant::now() + self.grace;
        while shared.in_flight.get() > 0 {
            let now = Instant::now();
            if !shared.over.get() && (now >= last || shared.run.is_broken() || self.interrupt.came()) {
                shared.over.set(true);
                let unsent = (shared.made.get()..shared.due.get()).map(|index| shared.due_at(index));
                unsent.clone().for_each(|due| shared.run.unsent(due, now));
                shared.call.on_end(unsent, now);
            }
            self.dispatcher.sleep_until(now + Duration::from_millis(1)).await;
        }
    }

    /// Waits until exactly `at`. Returns `false` if the run ends before.
    async fn until(&self, run: &Run, at: Instant) -> bool {
        loop {
            if run.is_broken() || self.interrupt.came() {
                return false;
            }
            let now = Instant::now();
            if now >= at {
                return true;
            }
            match at.checked_sub(TIMER_SLACK).filter(|early| *early > now) {
                Some(early) => self.dispatcher.sleep_until(early.min(now + LOOK)).await,
                None => yield_now().await,
            }
        }
    }

    /// Shows the figures of the last second next to the progress bar.
    fn show_live(&self, run: &Rc<Run>, schedule: Schedule) -> Result<(), Failure> {
        let (run, clock) = (Rc::downgrade(run), self.dispatcher.clone());
        Ok(spawn_local(async move {
            loop {
                clock.sleep_until(Instant::now() + Duration::from_secs(1)).await;
                let Some(run) = run.upgrade() else { break };
                if let Some(recent) = run.take_recent() {
                    run.say(live(&recent, schedule.rate_at(run.start().elapsed())));
                }
            }
        })?)
    }
}

impl<F> Shared<F> {
    fn due_at(&self, index: u64) -> Instant {
        self.run.start() + self.schedule.at(index).unwrap_or_default()
    }
}

/// Makes calls one after the other as long as any is due.
async fn make_calls(shared: Rc<Shared<impl Calls>>) {
    while shared.made.get() < shared.due.get() && !shared.over.get() && !shared.run.is_broken() {
        let index = shared.made.get();
        shared.made.set(index + 1);
        let due = shared.due_at(index);
        let result = shared.call.make(index, due).await;
        let now = Instant::now();
        match result {
            Ok(()) => shared.run.done(due, now),
            Err(status) => shared.run.failed(&status, due, now),
        };
    }
    shared.in_flight.set(shared.in_flight.get() - 1);
}

fn live(recent: &Tally, rate: f64) -> String {
    let us = |percentile| units::number(recent.percentile(percentile).unwrap_or_default());
    let (done, due) = (units::rate_name(recent.count as f64), units::rate_name(rate));
    format!("{done} of {due} calls/s, p50 {} us, p99 {} us, p99.9 {} us", us(50.0), us(99.0), us(99.9))
}

/// Refuses a rate so low that the measurement would end before the first interval does.
pub(crate) fn check_rate(rate: f64, time: Duration) -> Result<(), Failure> {
    let seconds = time.as_secs_f64();
    if rate * seconds >= 1.0 {
        return Ok(());
    }
    Err(Failure::usage(format!("{rate} calls/s is less than one call in {seconds} s"))
        .hint("raise --rate or --seconds"))
}
