//! Tells whether a task has started another call on a channel, so that the retry of its earlier call would run out of order.
//!
//! A task and a channel select one counter of the process, which each call increments. If two pairs share a counter, a call may lose
//! its retry, but never its order. The tasks of one channel share none unless their ids are a multiple of [`COUNTERS`] apart.

use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

const COUNTERS: usize = 1 << u16::BITS;

/// This odd factor puts the counters of consecutive tasks into different cache lines.
const STRIDE: u16 = 33;

/// The odd distance between the counters of one task for consecutive channels. It is [`COUNTERS`] divided by the golden ratio.
const CHANNEL_STRIDE: u16 = 40_503;

static STARTS: [AtomicU32; COUNTERS] = [const { AtomicU32::new(0) }; COUNTERS];

thread_local! {
    /// Stands for the task outside tokio's tasks. It counts down, because their ids count up.
    static THREAD: u16 = !next_number();
}

fn next_number() -> u16 {
    static NUMBERS: AtomicU64 = AtomicU64::new(0);
    NUMBERS.fetch_add(1, Ordering::Relaxed) as u16
}

/// Gets the number out of a task's id, which tokio offers in no other way.
struct Number(u64);

impl Hasher for Number {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= bytes.first_chunk().map_or(0, |number| u64::from_ne_bytes(*number));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Counts the calls that each task starts on one channel.
#[derive(Clone, Copy)]
pub(in crate::client) struct Starts(u16);

/// The counter of a call's task, and its value before that call.
#[derive(Clone, Copy)]
pub(super) struct Start(u16, u32);

impl Starts {
    pub(in crate::client) fn new() -> Self {
        Self(next_number().wrapping_mul(CHANNEL_STRIDE))
    }

    /// Counts a call of the current task.
    ///
    /// That call then checks whether the channel's queue is empty, while a retry joins the queue and then asks [`Start::is_latest`].
    /// All four steps are sequentially consistent, so one of the two sees the other.
    #[inline]
    pub(super) fn count(self) -> Start {
        let mut task = Number(0);
        match tokio::task::try_id() {
            Some(id) => id.hash(&mut task),
            None => task.0 = THREAD.with(|thread| *thread).into(),
        }
        let index = (task.0 as u16).wrapping_add(self.0).wrapping_mul(STRIDE);
        Start(index, STARTS[usize::from(index)].fetch_add(1, Ordering::SeqCst))
    }
}

impl Start {
    pub(super) fn is_latest(self) -> bool {
        STARTS[usize::from(self.0)].load(Ordering::SeqCst) == self.1.wrapping_add(1)
    }
}
