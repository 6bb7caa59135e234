//! Keeps a crowd of connections from repeating one line in the log.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    time::{Duration, Instant},
};

use crate::{lock::Mutex, memory::per_process::PerProcess};

/// All lines are forgotten this long after the first.
const PERIOD: Duration = Duration::from_secs(60);

/// The most lines to remember, because peers choose parts of them. Further ones are always logged.
const MAX_LINES: usize = 4096;

#[derive(Default)]
struct Recent {
    hashes: BTreeSet<u64>,
    until: Option<Instant>,
}

impl Recent {
    fn insert(&mut self, hash: u64, now: Instant) -> bool {
        if self.until.is_none_or(|until| now >= until) {
            self.hashes.clear();
            self.until = Some(now + PERIOD);
        }
        if self.hashes.len() < MAX_LINES { self.hashes.insert(hash) } else { !self.hashes.contains(&hash) }
    }
}

/// Returns true once a minute for equal lines.
pub fn should_log(line: impl Hash) -> bool {
    static RECENT: PerProcess<Mutex<Recent>> = PerProcess::new(Mutex::default);

    let mut hasher = DefaultHasher::new();
    line.hash(&mut hasher);
    RECENT.get().lock().insert(hasher.finish(), Instant::now())
}
