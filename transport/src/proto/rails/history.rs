//! Remembers the paths that have failed, so that a client avoids each for a growing pause.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::probe::Fault;

const FIRST_PAUSE: Duration = Duration::from_secs(30);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// A failure is forgotten this long after its pause.
const FORGOTTEN: Duration = Duration::from_secs(3600);

/// The most paths to remember. Servers choose their ports.
const MAX_PATHS: usize = 16 << 10;

/// The failures in a row of one path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Failures {
    pub(crate) count: u32,
    pub(crate) last: Fault,
    /// When to try the path again.
    pub(crate) until: Instant,
}

/// The failures of paths, by a hash of their ports.
#[derive(Debug, Default)]
pub(crate) struct History(BTreeMap<u64, Failures>);

impl History {
    pub(crate) fn get(&self, path: u64, now: Instant) -> Option<Failures> {
        self.0.get(&path).copied().filter(|failures| now < failures.until + FORGOTTEN)
    }

    pub(crate) fn note_failure(&mut self, path: u64, fault: Fault, now: Instant) {
        let earlier = match self.get(path, now) {
            // Several connections have tried it at once.
            Some(failures) if now < failures.until => return,
            Some(failures) => failures.count,
            None => 0,
        };
        let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(earlier)).min(LONGEST_PAUSE);
        self.0.insert(path, Failures { count: earlier.saturating_add(1), last: fault, until: now + pause });

        if self.0.len() > MAX_PATHS {
            let oldest = self.0.iter().min_by_key(|(_, failures)| failures.until).map_or(path, |(path, _)| *path);
            self.0.remove(&oldest);
        }
    }

    pub(crate) fn note_success(&mut self, path: u64) {
        self.0.remove(&path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_until_the_path_has_worked_or_is_forgotten() {
        let mut history = History::default();
        let mut now = Instant::now();

        for (wait, pause) in [(0, 30), (0, 60), (3599, 120), (0, 240), (0, 480), (0, 600), (0, 600), (3600, 30)] {
            now += Duration::from_secs(wait);
            history.note_failure(7, Fault::Corrupt, now);
            history.note_failure(7, Fault::Corrupt, now + Duration::from_secs(1));

            now += Duration::from_secs(pause);
            assert_eq!(history.get(7, now).map(|failures| failures.until), Some(now), "{pause}");
        }

        history.note_success(7);
        assert!(history.get(7, now).is_none());
    }

    #[test]
    fn the_oldest_path_makes_room() {
        let mut history = History::default();
        let now = Instant::now();
        for path in 0..=MAX_PATHS as u64 {
            history.note_failure(path, Fault::Unresolved, now + Duration::from_millis(path));
        }
        assert!(history.0.len() == MAX_PATHS && history.get(0, now).is_none());
    }
}
