//! Remembers how the last attempt over each path has ended.

use std::{collections::BTreeMap, time::Instant};

use super::probe::Fault;
use crate::channel::retry::{FORGOTTEN, Strikes};

/// The most paths to remember. Servers choose their ports.
const MAX_PATHS: usize = 16 << 10;

#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    /// `None` if the last attempt has worked.
    pub(super) fault: Option<Fault>,
    pub(super) strikes: Strikes,
    /// Some attempt has worked.
    pub(super) has_worked: bool,
    /// When the last attempt has ended.
    pub(super) tried: Instant,
    /// When the last attempt has begun that followed a fault.
    pub(super) retested: Option<Instant>,
}

/// The records of paths, by a hash of their ports.
#[derive(Debug, Default)]
pub struct History(BTreeMap<u64, Record>);

impl History {
    pub(super) fn get(&self, path: u64, now: Instant) -> Option<Record> {
        self.0.get(&path).copied().filter(|record| now < record.strikes.until + FORGOTTEN)
    }

    pub(super) fn note_fault(&mut self, path: u64, fault: Fault, now: Instant) {
        let has_none =
            Record { fault: None, strikes: Strikes::none(now), has_worked: false, tried: now, retested: None };
        let mut record = Record { tried: now, ..self.get(path, now).unwrap_or(has_none) };
        if record.fault.replace(fault).is_none() {
            // Another dispatcher may have noted its success with a later time.
            record.strikes = Strikes::none(now);
        }
        record.strikes.add(now);
        self.insert(path, record);
    }

    pub(super) fn note_attempt(&mut self, path: u64, now: Instant) {
        if let Some(record) = self.0.get_mut(&path).filter(|record| record.fault.is_some()) {
            record.retested = Some(now);
        }
    }

    pub(super) fn note_success(&mut self, path: u64, now: Instant) {
        self.insert(
            path,
            Record { fault: None, strikes: Strikes::none(now), has_worked: true, tried: now, retested: None },
        );
    }

    fn insert(&mut self, path: u64, record: Record) {
        if self.0.len() >= MAX_PATHS {
            let mut ages: Vec<_> = self.0.iter().map(|(path, record)| (record.strikes.until, *path)).collect();
            let (oldest, ..) = ages.select_nth_unstable(MAX_PATHS / 4);
            for (_, path) in oldest {
                self.0.remove(path);
            }
        }
        self.0.insert(path, record);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_pause_doubles_until_the_path_has_worked_or_is_forgotten() {
        let mut history = History::default();
        let mut now = Instant::now();

        for (wait, pause) in [(0, 30), (0, 60), (3599, 120), (0, 240), (0, 480), (0, 600), (0, 600), (3600, 30)] {
            now += Duration::from_secs(wait);
            history.note_fault(7, Fault::Corrupt, now);
            history.note_fault(7, Fault::Corrupt, now + Duration::from_secs(1));

            now += Duration::from_secs(pause);
            assert_eq!(history.get(7, now).map(|record| record.strikes.until), Some(now), "{pause}");
        }

        history.note_success(7, now);
        assert_eq!(history.get(7, now).map(|record| record.strikes.count), Some(0));
    }

    #[test]
    fn the_oldest_paths_make_room() {
        let mut history = History::default();
        let now = Instant::now();
        for path in 0..=MAX_PATHS as u64 {
            history.note_fault(path, Fault::Unresolved, now + Duration::from_millis(path));
        }
        assert!(history.0.keys().copied().eq(MAX_PATHS as u64 / 4..=MAX_PATHS as u64));
    }
}
