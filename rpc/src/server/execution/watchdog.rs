//! Names a handler in the log while it holds its thread. One thread of the process looks at all threads that poll handlers.
//!
//! Each poll of a handler stores its method in a word of its thread, and clears the word afterwards. The watchdog sets a bit in
//! that word. Any later store clears the bit, so the poll has not ended if the next look finds it.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::watch;
use ucrpc_transport::{__private::Mutex, Dispatcher};

use super::workers::STUCK_AFTER;
use crate::place::{Shared, of_this_process};
use crate::server::method_id::MethodRef;
use crate::service::{MethodId, ServiceDescriptor};

/// The time between two looks.
const PERIOD: Duration = Duration::from_millis(500);

/// A poll is reported after so many periods, and again whenever their number has doubled.
const FIRST_REPORT: u32 = 2;

/// The same on a worker of a concurrent server, which is meant for long polls.
const FIRST_REPORT_ON_POOL: u32 = (STUCK_AFTER.as_millis() / PERIOD.as_millis()) as u32;

/// The bit that the watchdog sets. It is free in the address of a descriptor, because that is aligned.
const SEEN: u64 = 1;

/// The low bits of a word have the address of the service's descriptor, and the others the number of the method.
const ADDRESS_BITS: u32 = 48;

/// The method that a thread runs, or 0. It has a cache line of its own.
#[derive(Default)]
#[repr(align(128))]
struct Word(AtomicU64);

thread_local!(static WORD: Arc<Word> = enroll());

fn address(service: &'static ServiceDescriptor) -> u64 {
    std::ptr::from_ref(service).addr() as u64
}

/// Runs a poll of a handler, which must not unwind. Without a method, it is never reported.
#[inline(always)]
pub(in crate::server) fn watch<R>(called: Option<&MethodRef>, poll: impl FnOnce() -> R) -> R {
    let store = |value| _ = WORD.try_with(|word| word.0.store(value, Relaxed));
    store(called.map_or(0, |called| address(called.service) | u64::from(called.method.0) << ADDRESS_BITS));
    let result = poll();
    store(0);
    result
}

#[derive(Default)]
struct Watchdog {
    /// By their addresses.
    services: HashMap<u64, &'static ServiceDescriptor>,
    threads: Vec<Watched>,
    looks: watch::Sender<bool>,
}

/// Changes at each look, so it is a timer that needs no dispatcher. The value says whether a handler is stuck on any dispatcher of
/// the process. `None` if the watchdog has no thread.
pub(in crate::server) fn looks() -> Option<watch::Receiver<bool>> {
    let mut looks = None;
    with_watchdog(|watchdog| looks = Some(watchdog.looks.subscribe()));
    looks
}

/// Lets the log name the handlers of these services.
pub(in crate::server) fn include(services: Vec<&'static ServiceDescriptor>) {
    with_watchdog(|watchdog| watchdog.services.extend(services.into_iter().map(|service| (address(service), service))));
}

/// Makes the word of this thread.
fn enroll() -> Arc<Word> {
    let (word, dispatcher) = (Arc::<Word>::default(), Dispatcher::current().map(|own| own.name().to_owned()));
    let is_worker = std::thread::current().name() == Some(super::workers::NAME);
    with_watchdog(|watchdog| watchdog.threads.push(Watched { word: word.clone(), dispatcher, is_worker, periods: 0 }));
    word
}

/// The first use starts the watchdog's thread.
fn with_watchdog(act: impl FnOnce(&mut Watchdog)) {
    static WATCHDOG: Shared<Arc<Mutex<Watchdog>>> = Shared::new(Mutex::default);
    let started = of_this_process(&WATCHDOG, || {
        let watchdog = Arc::<Mutex<Watchdog>>::default();
        let own = watchdog.clone();
        std::thread::Builder::new().name("ucrpc-watchdog".to_owned()).spawn(move || run(&own)).map(|_| watchdog)
    });
    match started {
        Ok(watchdog) => act(&mut watchdog.lock()),
        Err(error) => log!(warn, %error, "no thread for the watchdog: stuck handlers will not be logged"),
    }
}

struct Watched {
    word: Arc<Word>,
    /// `None` for a worker of tokio or of a pool.
    dispatcher: Option<String>,
    /// The thread belongs to the pool of a concurrent server.
    is_worker: bool,
    /// For how many periods the current poll has run. Time in which the whole process was stopped does not count.
    periods: u32,
}

impl Watched {
    /// Returns the word of a poll that the last look has seen too.
    fn look(&mut self) -> Option<u64> {
        let word = self.word.0.load(Relaxed);
        if word & SEEN == 0 {
            self.periods = 0;
            if word != 0 {
                // If this fails, the poll has ended.
                let _ = self.word.0.compare_exchange(word, word | SEEN, Relaxed, Relaxed);
            }
            return None;
        }
        self.periods = self.periods.saturating_add(1);
        Some(word ^ SEEN)
    }

    fn is_due(&self) -> bool {
        let first = if self.is_worker { FIRST_REPORT_ON_POOL } else { FIRST_REPORT };
        self.periods >= first && self.periods.is_power_of_two()
    }
}

/// Looks at all threads, and returns the polls to report. A disk can block hundreds of workers, so each method's longest poll stands for all.
fn look_at(threads: &mut [Watched]) -> Vec<(u64, &Watched)> {
    let mut polls = Vec::new();
    let mut on_pool = HashMap::<u64, &Watched>::new();

    for thread in threads {
        let Some(word) = thread.look() else { continue };
        if !thread.is_worker {
            polls.push((word, &*thread));
        } else if on_pool.get(&word).is_none_or(|longest| longest.periods < thread.periods) {
            on_pool.insert(word, thread);
        }
    }

    polls.extend(on_pool);
    polls.retain(|(_, thread)| thread.is_due());
    polls
}

fn run(watchdog: &Mutex<Watchdog>) {
    loop {
        std::thread::sleep(PERIOD);
        let mut locked = watchdog.lock();
        let Watchdog { services, threads, looks } = &mut *locked;
        threads.retain(|thread| Arc::strong_count(&thread.word) > 1);
        for (word, thread) in look_at(threads) {
            report(thread, word, services);
        }

        let is_stuck = threads.iter().any(|thread| !thread.is_worker && thread.periods >= FIRST_REPORT);
        let looks = looks.clone();
        drop(locked);
        // This runs the application's wakers.
        _ = catch_unwind(AssertUnwindSafe(|| looks.send_replace(is_stuck)));
    }
}

fn report(thread: &Watched, word: u64, services: &HashMap<u64, &'static ServiceDescriptor>) {
    let (service, method) = (word & ((1 << ADDRESS_BITS) - 1), MethodId((word >> ADDRESS_BITS) as u32));
    let method =
        services.get(&service).map(|&service| tracing::field::display(MethodRef { service, method, index: 0 }));
    let text = match thread.is_worker {
        true => {
            "a handler is stuck on a worker: if its method has its share of `max_workers`, further calls of it wait"
        }
        false => {
            "a handler is stuck, and all other calls of its dispatcher wait: use `concurrent(true)` and declare the method with \
             `blocking_method`, or use spawn_blocking"
        }
    };
    log!(warn, method, dispatcher = thread.dispatcher, seconds = (PERIOD * thread.periods).as_secs(), "{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workers_of_one_method_share_a_report() {
        let mut threads = Vec::new();
        let mut reports = Vec::new();

        for look in 0..40 {
            let word = Arc::new(Word(AtomicU64::new(if look == 3 { 16 } else { 8 })));
            threads.push(Watched { word, dispatcher: None, is_worker: true, periods: 0 });
            reports.extend(look_at(&mut threads).iter().map(|(word, thread)| (*word, thread.periods)));
        }
        assert_eq!(reports, [(8, 16), (16, 16), (8, 32), (16, 32)]);
    }
}
