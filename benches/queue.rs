//! The queue of a connection: how long a push and a pop take, on one thread and between two.
//!
//! `cargo bench --bench queue -- [--rounds N] [--millis N]`

#[allow(dead_code, reason = "this benchmark has no rows to select")]
mod util;

use std::{
    hint::black_box,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use measure::{Case, Cpus, Figures, RoundTrips, Rounds, pin};
use ucrpc::transport::{
    __private::queue::{Limits, Receiver, Sender, bounded},
    Frame,
};
use util::Options;

const LIMITS: Limits = Limits { messages: 1024, bytes: 1 << 30 };
/// How many pushes and pops are timed together, because one takes less time than reading the clock.
const BATCH: usize = 1024;

#[derive(Clone, PartialEq)]
enum Run {
    OneThread { depth: usize },
    TwoThreads,
}

fn main() {
    let options = Options::from_args();
    let cpus = Cpus::choose();
    options.start("queue: push and pop of a frame");
    println!();
    pin(cpus.server).expect("this process may use it");
    let mut case = Case::new("queue", 1)
        .with("one thread, one by one", Run::OneThread { depth: 1 })
        .with("one thread, 64 at a time", Run::OneThread { depth: 64 })
        .with("two threads, one core each", Run::TwoThreads);
    Rounds::new(options.rounds).run([&mut case], |_, _, run| match run {
        Run::OneThread { depth } => Ok(on_one_thread(*depth, options.time)),
        Run::TwoThreads => Ok(between_threads(cpus.client, options.time)),
    });
    for side in &case.sides {
        let nanos = |figure| side.sample(figure).median().expect("a round") * 1e3 / BATCH as f64;
        println!("{:<28} p50 {:.1} ns, p99 {:.1} ns per push and pop", side.name, nanos("p50_us"), nanos("p99_us"));
    }
}

fn frame() -> Frame {
    Frame::from(&b"sixty-four bytes or so"[..])
}

fn time_batches(time: Duration, mut batch: impl FnMut()) -> Figures {
    let mut batches = RoundTrips::begin(time);
    loop {
        batch();
        if !batches.record() {
            return batches.figures();
        }
    }
}

fn on_one_thread(depth: usize, time: Duration) -> Figures {
    let (sender, mut receiver): (Sender<Frame>, Receiver<Frame>) = bounded(LIMITS);
    time_batches(time, || {
        for _ in 0..BATCH / depth {
            for _ in 0..depth {
                sender.push(frame(), 64).expect("the queue has room");
            }
            for _ in 0..depth {
                black_box(receiver.pop()).expect("pushed above");
            }
        }
    })
}

fn between_threads(other_cpu: usize, time: Duration) -> Figures {
    let (sender, mut receiver): (Sender<Frame>, Receiver<Frame>) = bounded(LIMITS);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            pin(other_cpu).expect("this process may use it");
            while !stop.load(Ordering::Relaxed) {
                if sender.push(frame(), 64).is_err() {
                    std::hint::spin_loop();
                }
            }
        });
        let figures = time_batches(time, || {
            let mut taken = 0;
            while taken < BATCH {
                match black_box(receiver.pop()) {
                    Some(_) => taken += 1,
                    None => std::hint::spin_loop(),
                }
            }
        });
        stop.store(true, Ordering::Relaxed);
        figures
    })
}
