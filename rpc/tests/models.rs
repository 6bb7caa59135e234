//! Checks with loom all interleavings of the places where a server's threads share permits and jobs.

#![allow(dead_code, reason = "the models use only a part of each file")]

#[path = "../src/server/admission/limits/counter.rs"]
mod counter;
#[path = "../src/server/execution/workers/lanes.rs"]
mod lanes;
#[path = "../src/server/admission/limits/permits.rs"]
mod permits;
#[path = "../src/server/execution/workers/queue.rs"]
mod queue;
#[path = "../src/server/execution/workers/sample.rs"]
mod sample;
#[path = "../src/server/execution/workers/saturation.rs"]
mod saturation;

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use loom::future::block_on;
use loom::thread::{self, JoinHandle};

use self::counter::Counter;
use self::lanes::{Lanes, Stage};
use self::permits::{Load, Permits};
use self::queue::{Done, Queue, Step};
use self::sync::{Arc, AtomicU64, Condvar, Mutex};

/// What these files are made of here.
mod sync {
    use std::future::poll_fn;
    use std::task::{Poll, Waker};

    pub(super) use loom::sync::atomic::AtomicU64;
    pub(super) use loom::sync::{Arc, Condvar, Mutex, MutexGuard};

    /// As tokio's: `notify_waiters` completes the futures that exist, even those that were not polled.
    #[derive(Default)]
    pub(super) struct Notify(Mutex<(usize, Vec<Waker>)>);

    impl Notify {
        pub(super) fn notify_waiters(&self) {
            let (calls, wakers) = &mut *self.0.lock().unwrap();
            *calls += 1;
            wakers.drain(..).for_each(Waker::wake);
        }

        pub(super) fn notified(&self) -> impl Future<Output = ()> {
            let before = self.0.lock().unwrap().0;
            poll_fn(move |cx| {
                let (calls, wakers) = &mut *self.0.lock().unwrap();
                wakers.push(cx.waker().clone());
                if *calls == before { Poll::Pending } else { Poll::Ready(()) }
            })
        }
    }
}

fn model(check: fn()) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(check);
}

/// loom fails if a waiter sleeps for ever.
#[test]
fn no_waiter_misses_a_subtraction() {
    model(|| {
        let counter = Arc::new(Counter::default());
        counter.add_with(|_| Some(2)).unwrap();
        let waiters = [1, 0].map(|enough| {
            let counter = counter.clone();
            thread::spawn(move || block_on(counter.until(|| (counter.get() <= enough).then_some(()))))
        });
        counter.sub(1);
        counter.sub(1);
        waiters.into_iter().for_each(|waiter| waiter.join().unwrap());
        assert_eq!(counter.get(), 0);
    });
}

/// The limits of methods and the calls that await have counters of their own.
#[test]
fn a_waiter_sees_what_came_before_a_subtraction() {
    model(|| {
        let shared = Arc::new((Counter::default(), AtomicU64::new(0)));
        let own = shared.clone();
        let waiter = thread::spawn(move || block_on(own.0.until(|| (own.1.load(Relaxed) == 1).then_some(()))));
        shared.1.store(1, Relaxed);
        shared.0.sub(0);
        waiter.join().unwrap();
    });
}

/// So large that a call of one byte lets the shards open.
const LIMIT: Load = Load { calls: 100, bytes: 4 << 20 };
const SMALL: Load = Load { calls: 1, bytes: 1 };
const REST: Load = Load { calls: 1, bytes: LIMIT.bytes - SMALL.bytes };
const ALL: Load = Load { calls: 1, bytes: LIMIT.bytes };

/// Permits whose two shards are open, and of which shard 0 has a batch.
fn batched_permits() -> Arc<Permits<2>> {
    let permits = Permits::default();
    for _ in 0..2 {
        permits.take(Some(0), SMALL, LIMIT).unwrap();
        permits.give(Some(0), SMALL);
    }
    Arc::new(permits)
}

#[test]
fn calls_that_fit_together_are_admitted_whatever_the_shards_keep() {
    model(|| {
        let permits = batched_permits();
        let call = |permits: &Permits<2>, shard, load| {
            permits.take(Some(shard), load, LIMIT).expect("both calls fit");
            permits.give(Some(shard), load);
        };
        let own = permits.clone();
        let other = thread::spawn(move || (0..2).for_each(|_| call(&own, 0, SMALL)));
        call(&permits, 1, REST);
        other.join().unwrap();
        assert_eq!(permits.in_use(), Load::default());
    });
}

#[test]
fn one_of_two_calls_that_do_not_fit_together_is_admitted() {
    model(|| {
        let permits = batched_permits();
        let own = permits.clone();
        let other = thread::spawn(move || own.take(Some(0), SMALL, LIMIT).is_ok());
        let has_all = permits.take(Some(1), ALL, LIMIT).is_ok();
        assert_ne!(has_all, other.join().unwrap());
        assert_eq!(permits.in_use(), if has_all { ALL } else { SMALL });
    });
}

/// The small calls may open the shards again while the large one waits.
#[test]
fn a_waiter_gets_the_permits_that_a_shard_was_given() {
    model(|| {
        let permits = batched_permits();
        permits.take(Some(0), SMALL, LIMIT).unwrap();
        let own = permits.clone();
        let waiter = thread::spawn(move || block_on(own.until(|| own.take(Some(1), ALL, LIMIT).ok())));
        let has_second = permits.take(Some(0), SMALL, LIMIT).is_ok();
        (0..1 + u32::from(has_second)).for_each(|_| permits.give(Some(0), SMALL));
        waiter.join().unwrap();
        assert_eq!(permits.in_use(), ALL);
    });
}

type Job = Box<dyn FnOnce() + Send>;

/// A thread of the pool, which waits for those that it has started.
fn start(queue: Arc<Queue<Job>>) -> JoinHandle<()> {
    thread::spawn(move || {
        let (own, mut started) = (Arc::new(Condvar::new()), Vec::new());
        let mut done = Done::Started;
        loop {
            done = match queue.next(&own, done) {
                Step::Run { job, class, starts_thread } => {
                    started.extend(starts_thread.then(|| start(queue.clone())));
                    job();
                    Done::Ran { class }
                }
                Step::Count { before } => Done::Counted { sleepers: before + 1, pause: Duration::from_secs(3600) },
                Step::End => break,
            };
        }
        started.into_iter().for_each(|thread| thread.join().unwrap());
    })
}

/// The first job blocks until the second has run, so that one must get a thread of its own. loom also fails if a job is not
/// dropped, because each holds an `Arc`.
fn run_a_blocked_job_and_another(max_awake: usize) {
    let (queue, done) = (
        Arc::new(Queue::<Job>::new(max_awake, Lanes::new(2, Instant::now()))),
        Arc::new((Mutex::new(0), Condvar::new())),
    );
    let first = start(queue.clone());
    let wait_for = |done: &(Mutex<u32>, Condvar), jobs| {
        let mut count = done.0.lock().unwrap();
        while *count < jobs {
            count = done.1.wait(count).unwrap();
        }
    };
    for after in [1, 0] {
        let done = done.clone();
        queue.push(
            0,
            Stage::New,
            None,
            Box::new(move || {
                wait_for(&done, after);
                *done.0.lock().unwrap() += 1;
                done.1.notify_all();
            }),
        );
    }
    wait_for(&done, 2);
    queue.close();
    first.join().unwrap();
    assert_eq!((queue.usage().threads, *done.0.lock().unwrap()), (0, 2));
}

#[test]
fn a_blocked_job_holds_up_no_other_and_all_threads_end() {
    model(|| run_a_blocked_job_and_another(2));
}

#[test]
fn a_job_that_finds_no_room_has_the_sleepers_counted() {
    model(|| run_a_blocked_job_and_another(1));
}

#[test]
fn lanes_whose_jobs_never_end_leave_threads_to_the_others() {
    let mut lanes = Lanes::new(512, Instant::now());
    let mut flood = |lane, stage| {
        (0..1000).for_each(|_| _ = lanes.push(lane, stage, None, ()));
        std::iter::from_fn(|| lanes.pop()).count()
    };
    assert_eq!([0, 1, 2].map(|lane| flood(lane, Stage::New)), [359, 108, 32]);
    assert_eq!([0, 1].map(|lane| flood(lane, Stage::Resumed)), [11, 2]);
}

#[test]
fn any_three_floods_leave_a_thread_for_other_methods_and_for_the_holder_of_a_lock() {
    let kinds: Vec<_> = (0..3).flat_map(|lane| [(lane, Stage::New), (lane, Stage::Resumed)]).collect();

    for number in 0..6 * 6 * 6 {
        let floods = [1, 6, 36].map(|digit| kinds[number / digit % 6]);
        let mut lanes = Lanes::new(512, Instant::now());
        for (lane, stage) in floods {
            (0..512).for_each(|_| _ = lanes.push(lane, stage, None, false));
            while lanes.pop().is_some() {}
        }

        let holders = (0..3).map(|lane| (lane, Stage::Resumed)).filter(|kind| !floods.contains(kind));
        for (lane, stage) in holders.chain([(3, Stage::New)]) {
            lanes.push(lane, stage, None, true);
            let Some((class, true)) = lanes.pop() else { panic!("{floods:?} stop {stage:?} jobs of lane {lane}") };
            lanes.finish(class);
        }
    }
}
