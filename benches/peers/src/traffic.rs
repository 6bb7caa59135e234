//! The client's side of a measurement with real traffic, which is the same for all libraries.

use std::{
    ops::Range,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use futures::future::join_all;
use measure::{Figures, Tally, Usage};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::mpsc,
};

use crate::{
    alarm::Alarm,
    mix::{Arrivals, Call, Callers, Mix},
    work::{Client, thread_cpu_time},
};

/// Calls before the load begins, which make the connection and both processes take their memory.
const FIRST_CALLS: usize = 200;

const PERCENTILES: [(&str, f64); 4] = [("p50_us", 50.0), ("p90_us", 90.0), ("p99_us", 99.0), ("p999_us", 99.9)];

/// The calls that were due after the warm-up.
#[derive(Default)]
struct Tallies {
    quick: Tally,
    heavy: Tally,
    /// The first call that failed, also during the warm-up.
    error: Option<String>,
}

/// What each task that makes calls has a clone of.
#[derive(Clone)]
struct Caller<C> {
    client: C,
    counted: Range<Instant>,
    tallies: Arc<Mutex<Tallies>>,
    /// Its receiver sees when the last task has ended.
    _running: mpsc::Sender<()>,
}

impl<C: Client> Caller<C> {
    /// Makes a call, and times it from when it was `due`.
    async fn call(&mut self, call: Call, due: Instant) {
        let response = match call.is_heavy() {
            true => self.client.call_heavy(call.method, call.job()).await,
            false => self.client.call(call.method, call.job()).await,
        };
        let latency = due.elapsed();
        let tallies = &mut *self.tallies.lock().expect("no panic");
        match response.map(|done| done.data.len()) {
            Err(error) => _ = tallies.error.get_or_insert(format!("a call failed: {error}")),
            Ok(length) if length != call.response_bytes as usize => {
                tallies.error.get_or_insert(format!("a response has {length} bytes, and not {}", call.response_bytes));
            }
            Ok(_) if self.counted.contains(&due) => {
                let tally = if call.is_heavy() { &mut tallies.heavy } else { &mut tallies.quick };
                tally.time(latency);
                tally.count += 1;
            }
            Ok(_) => {}
        }
    }

    async fn repeat(mut self, call: Call) {
        while Instant::now() < self.counted.end {
            self.call(call, Instant::now()).await;
        }
    }

    fn spawn_callers(&self, callers: Callers) {
        for _ in 0..callers.tasks {
            tokio::spawn(join_all((0..callers.in_each_task).map(|_| self.clone().repeat(callers.call))));
        }
    }

    /// Spawns a task for each call when it is due. It blocks this thread until the last one.
    fn generate(self, arrivals: Arrivals, runtime: &Handle, start: Instant) -> Generated {
        let mut generated = Generated::default();
        let mut alarm = Alarm::for_this_thread();
        let mut cpu_when_warm = None;
        let mut due = start;
        for (distance, call) in arrivals.schedule() {
            due += distance;
            if due >= self.counted.end {
                break;
            }
            let mut caller = self.clone();
            alarm.wait_until(due);
            let lateness = due.elapsed();
            runtime.spawn(async move { caller.call(call, due).await });
            if self.counted.contains(&due) {
                cpu_when_warm.get_or_insert_with(thread_cpu_time);
                generated.lateness.time(lateness);
            }
        }
        generated.cpu = cpu_when_warm.map_or(Duration::ZERO, |before| thread_cpu_time() - before);
        generated
    }
}

/// What the thread that generates arrivals has added to the measurement.
#[derive(Default)]
struct Generated {
    /// How long after its time it woke up for each call. That is part of the call's latency.
    lateness: Tally,
    /// Its CPU time, which is not counted as the client's.
    cpu: Duration,
}

/// Runs a load for `time`, after a warm-up of a quarter of that. It blocks this thread, so the runtime needs others.
///
/// # Errors
///
/// If a call fails.
pub(crate) async fn measure(mut client: impl Client, mix: Mix, time: Duration) -> Result<Figures, String> {
    let runtime = Handle::current();
    if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
        return Err("real traffic needs the runtime multi-thread".to_owned());
    }
    for _ in 0..FIRST_CALLS {
        client.call(Call::QUICK.method, Call::QUICK.job()).await?;
    }
    let server = std::env::var("UCRPC_BENCH_SERVER").ok();
    let usage_at = |time: Instant| {
        thread::sleep(time.saturating_duration_since(Instant::now()));
        Usages { client: Usage::own(), server: server.as_deref().map(Usage::of) }
    };
    let (running, mut ended) = mpsc::channel(1);
    let tallies = Arc::<Mutex<Tallies>>::default();
    let start = Instant::now();
    let counted = start + time / 4..start + time / 4 + time;
    // The connection must stay open until the usage has been read.
    let caller =
        Caller { client: client.clone(), counted: counted.clone(), tallies: tallies.clone(), _running: running };
    if let Some(callers) = mix.callers {
        caller.spawn_callers(callers);
    }
    let generator = thread::spawn(move || mix.arrivals.map(|arrivals| caller.generate(arrivals, &runtime, start)));
    let before = usage_at(counted.start);
    let after = usage_at(counted.end);
    let generated = generator.join().expect("no panic").unwrap_or_default();
    ended.recv().await;

    let tallies = tallies.lock().expect("no panic");
    if let Some(error) = &tallies.error {
        return Err(error.clone());
    }
    // A server that falls behind the arrivals has a lower rate than they have.
    let elapsed = if mix.callers.is_some() { time } else { counted.start.elapsed() };
    Ok(figures(mix, &tallies, elapsed, &generated, &after.since(&before)))
}

/// What both processes have used. A server that somebody else has started is not known.
struct Usages {
    client: Usage,
    server: Option<Usage>,
}

impl Usages {
    fn since(&self, before: &Self) -> Self {
        let server = self.server.zip(before.server).map(|(after, before)| after.since(before));
        Self { client: self.client.since(before.client), server }
    }
}

fn figures(mix: Mix, tallies: &Tallies, elapsed: Duration, generated: &Generated, used: &Usages) -> Figures {
    let Tallies { quick, heavy, .. } = tallies;
    // Callers without arrivals make only heavy calls. Next to arrivals, the rate is theirs too: the other one is given.
    let timed = if mix.arrivals.is_some() { quick } else { heavy };
    let calls = if mix.callers.is_some() { heavy.count } else { quick.count + heavy.count } as f64;
    let client = Usage { cpu: used.client.cpu.saturating_sub(generated.cpu), ..used.client };
    let others = [
        ("rate", Some(calls / elapsed.as_secs_f64())),
        ("heavy", Some(heavy.count as f64)),
        ("client", Some(client.cpu_per_100k(calls))),
        ("server", used.server.map(|server| server.cpu_per_100k(calls))),
        ("late_p50_us", generated.lateness.percentile(50.0)),
        ("late_p99_us", generated.lateness.percentile(99.0)),
    ];
    let all = PERCENTILES.map(|(name, percentile)| (name, timed.percentile(percentile))).into_iter().chain(others);
    all.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}
