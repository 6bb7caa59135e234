//! Callers that make steps back to back, and their timing.

use std::{
    error::Error,
    time::{Duration, Instant},
};

use futures_util::future::{BoxFuture, try_join_all};
use measure::{Tally, Usage};

use crate::job::Timing;

/// Any error ends a child, so it only has to be printed.
pub(super) type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

pub(super) type Callers = Vec<Box<dyn Caller>>;

/// One caller of a client.
pub(super) trait Caller: Send {
    /// Makes the step with the number `step`, checks its answers, and returns how many calls or messages it has completed.
    fn step(&mut self, step: usize) -> BoxFuture<'_, Result<usize>>;
}

/// A caller that only sleeps, and counts each millisecond as a call.
pub(super) struct Waiter(pub(super) Duration);

impl Caller for Waiter {
    fn step(&mut self, _step: usize) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async {
            tokio::time::sleep(self.0).await;
            Ok(self.0.as_millis() as usize)
        })
    }
}

/// Fails with `problem` unless `condition` holds.
pub(super) fn ensure(condition: bool, problem: &'static str) -> Result<()> {
    if condition { Ok(()) } else { Err(problem.into()) }
}

/// Runs `future` as a task of its own. With `from_main`, it is part of the future that awaits this one instead.
pub(super) async fn start<T: Send + 'static>(
    from_main: bool,
    future: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    if from_main { future.await } else { tokio::spawn(future).await? }
}

/// Lets all callers make steps for `length`, and each at least one. It hands the callers back with their timing.
pub(super) async fn time(callers: Callers, length: Duration, from_main: bool) -> Result<(Callers, Timing)> {
    let (before, began) = (Usage::own(), Instant::now());
    let running = callers.into_iter().map(move |caller| start(from_main, make_steps(caller, began + length)));
    let finished = start(from_main, try_join_all(running)).await?;
    let (seconds, cpu_seconds) = (began.elapsed().as_secs_f64(), Usage::own().since(before).cpu.as_secs_f64());

    let (mut callers, mut tally) = (Vec::new(), Tally::default());
    for steps in finished {
        callers.push(steps.caller);
        tally.count += steps.count as u64;
        steps.times.into_iter().for_each(|time| tally.time(time));
    }
    let p99_us = tally.percentile(99.0).unwrap_or_default();
    Ok((callers, Timing { count: tally.count, seconds, p99_us, cpu_seconds }))
}

/// What one caller has done. A histogram for each of thousands of callers would take more memory than their times.
struct Steps {
    caller: Box<dyn Caller>,
    count: usize,
    times: Vec<Duration>,
}

async fn make_steps(mut caller: Box<dyn Caller>, end: Instant) -> Result<Steps> {
    let (mut count, mut times, mut now) = (0, Vec::new(), Instant::now());
    while times.is_empty() || now < end {
        let began = now;
        count += caller.step(times.len()).await?;
        now = Instant::now();
        times.push(now - began);
    }
    Ok(Steps { caller, count, times })
}
