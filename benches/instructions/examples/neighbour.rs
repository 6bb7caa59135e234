//! Measures how long a task waits for a tokio worker on which a caller spins for its answers.
//!
//! `cargo run --release -p instructions --example neighbour`, on an idle machine with at least two cores.

#[path = "../src/program.rs"]
mod program;

use std::time::{Duration, Instant};

use tokio::{runtime, sync::mpsc};
use ucrpc::Bytes;

use crate::program::{Caller, Shape};

const TIME: Duration = Duration::from_millis(500);

/// A short call is answered while its caller spins. A long one outlasts the spinning.
const SIZES: [usize; 2] = [64, 256 << 10];

fn main() {
    let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    println!("transport  bytes    calls  the other task waits, us: p50    p99");
    for transport in ["shm", "tcp", "ucx"] {
        let server = runtime.block_on(async { program::serve(Shape::Bare, transport, None) });
        let caller = runtime.block_on(Caller::connect(Shape::Bare, transport, &server.address().to_string(), None));
        for size in SIZES {
            let waits = runtime.block_on(measure(caller.clone(), vec![7; size].into()));
            let [p50, p99] = [50, 99].map(|percent| waits[waits.len() * percent / 100].as_secs_f64() * 1e6);
            println!("{transport:<9} {size:>6} {:>8} {p50:>30.1} {p99:>6.1}", waits.len());
        }
    }
}

/// Returns the sorted waits. The caller wakes the other task just before each call, which is the worst moment.
async fn measure(mut caller: Caller, payload: Bytes) -> Vec<Duration> {
    let (wake, mut woken) = mpsc::unbounded_channel::<Instant>();
    let other = tokio::spawn(async move {
        let mut waits = Vec::with_capacity(1 << 20);
        while let Some(since) = woken.recv().await {
            waits.push(since.elapsed());
        }
        waits
    });
    let calls = tokio::spawn(async move {
        let start = Instant::now();
        while start.elapsed() < TIME {
            wake.send(Instant::now()).expect("the other task runs");
            caller.echo(payload.clone()).await.expect("the call succeeds");
        }
    });
    calls.await.expect("the caller does not panic");
    let mut waits = other.await.expect("the other task does not panic");
    waits.sort_unstable();
    waits
}
