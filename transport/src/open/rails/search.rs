//! The order in which a client tries paths, given those that have failed in this process.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    time::{Duration, Instant},
};

use crate::{
    FallbackReason,
    error::RdmaFailure,
    lock::Mutex,
    memory::per_process::PerProcess,
    proto::rails::{
        Path, Rail, Topology,
        history::{Failures, History},
        probe::Fault,
    },
};

static HISTORY: PerProcess<Mutex<History>> = PerProcess::new(Mutex::default);

/// The paths of one handshake.
pub(super) struct Search {
    pub(super) topology: Topology,
    /// Those for which both sides may have a worker, the best one first.
    paths: Vec<Path>,
    /// The rails that are being tried.
    pub(super) current: Vec<Rail>,
    /// A path has failed in this handshake.
    pub(super) has_failed: bool,
    /// Why a side had no worker for some path.
    no_worker: Option<FallbackReason>,
}

impl Search {
    pub(super) fn new(topology: Topology) -> Self {
        Self { paths: topology.paths(), topology, current: Vec::new(), has_failed: false, no_worker: None }
    }

    /// Makes the next path the current one. Returns `false` if all are being avoided.
    ///
    /// The first attempt takes the best path, so that a mended one is used again. Later ones take those that have failed least often,
    /// so that a sound path is found although the pauses of many better ones keep ending.
    pub(super) fn advance(&mut self, now: Instant) -> bool {
        let weigh = |path| match self.failures(path, now) {
            Some(failures) if now < failures.until => None,
            Some(failures) if self.has_failed => Some((failures.count, path)),
            _ => Some((0, path)),
        };
        let due: Vec<_> = self.paths.iter().filter_map(weigh).collect();
        let least = due.iter().map(|(count, _)| *count).min();
        let candidates: Vec<_> = due.iter().filter(|(count, _)| Some(*count) == least).map(|(_, path)| *path).collect();

        let Some(path) = self.topology.choose(&candidates) else { return false };
        self.current = path.rails.clone();
        true
    }

    pub(super) fn note_success(&self) {
        HISTORY.get().lock().note_success(self.key(&self.current));
    }

    pub(super) fn note_fault(&mut self, fault: Fault, now: Instant) {
        self.has_failed = true;
        HISTORY.get().lock().note_failure(self.key(&self.current), fault, now);

        let cause = fault.explain(&self.topology.describe(&self.current));
        log!(warn, %cause, "an rdma path is avoided for a while");
    }

    /// Drops all paths that need the same worker as the current one. `end` selects the side that has none.
    pub(super) fn note_no_worker(&mut self, end: fn(&Rail) -> usize, reason: FallbackReason) {
        self.paths.retain(|path| path.rails.iter().map(end).ne(self.current.iter().map(end)));
        self.no_worker.get_or_insert(reason);
    }

    /// Why the connection uses TCP. A single rail names the culprit better than a path of several.
    pub(super) fn reason(&self, now: Instant) -> FallbackReason {
        let failed = self.paths.iter().filter_map(|path| Some((path, self.failures(path, now)?)));
        if let Some((path, failures)) = failed.min_by_key(|(path, _)| path.rails.len()) {
            return FallbackReason::Unreachable(failures.last.explain(&self.topology.describe(&path.rails)).into());
        }

        self.no_worker.clone().unwrap_or_else(|| {
            let between = self.topology.describe(&[Rail { client: 0, server: 0 }]);
            let text = format!(
                "there is no rail {between}, nor between other ports: their link layers or ip versions differ, or \
                 UCX_IB_ROCE_LOCAL_SUBNET forbids it"
            );
            FallbackReason::Unreachable(text.into())
        })
    }

    /// When another handshake may find a path, if any has failed.
    pub(super) fn outlook(&self, now: Instant) -> Option<RdmaFailure> {
        let failures: Vec<_> = self.paths.iter().filter_map(|path| self.failures(path, now)).collect();
        let due = failures.iter().map(|failures| failures.until).min()?;

        Some(if failures.len() == self.paths.len() {
            RdmaFailure::Broken(due.saturating_duration_since(now))
        } else if self.has_failed {
            RdmaFailure::PathsLeft
        } else {
            RdmaFailure::Broken(Duration::ZERO)
        })
    }

    fn failures(&self, path: &Path, now: Instant) -> Option<Failures> {
        HISTORY.get().lock().get(self.key(&path.rails), now)
    }

    /// The GIDs identify both hosts, under whichever address the server was dialled.
    fn key(&self, rails: &[Rail]) -> u64 {
        let mut hasher = DefaultHasher::new();
        for port in rails.iter().flat_map(|rail| self.topology.ends(*rail)) {
            (&port.name, port.gid).hash(&mut hasher);
        }
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::rails::{probe::Step, tests::in_subnets};

    /// A handshake that has time for two attempts. Returns the rails that work, or the search that has found none.
    fn shake(topology: &Topology, now: Instant, is_sound: impl Fn(&Rail) -> bool) -> (Option<Vec<Rail>>, Search) {
        let mut search = Search::new(topology.clone());
        for _ in 0..2 {
            if !search.advance(now) {
                break;
            }
            if search.current.iter().all(&is_sound) {
                search.note_success();
                return (Some(search.current.clone()), search);
            }
            search.note_fault(Fault::Lost(Step::Full), now);
        }
        (None, search)
    }

    #[test]
    fn the_only_sound_rail_is_found_although_pauses_end_meanwhile() {
        let topology = in_subnets(&[100; 4], &[100; 4]);
        let paths = topology.paths();
        let worst = paths.last().expect("some paths").rails[0];
        let start = Instant::now();

        let finds =
            |round: usize| shake(&topology, start + Duration::from_secs(200 * round as u64), |rail| *rail == worst).0;
        assert_eq!((0..paths.len()).find_map(finds), Some(vec![worst]));
    }

    #[test]
    fn failed_paths_are_named_avoided_and_used_again() {
        let topology = in_subnets(&[101, 102], &[101, 102]);
        let now = Instant::now();
        let pause = Duration::from_secs(30);

        assert_eq!(shake(&topology, now, |_| false).1.outlook(now), Some(RdmaFailure::PathsLeft));
        assert_eq!(shake(&topology, now, |_| false).1.outlook(now), Some(RdmaFailure::Broken(pause)));

        let (found, search) = shake(&topology, now, |_| true);
        let expected =
            "full packets are lost between the client's mlx5_0:1 (10.0.101.1) and the server's mlx5_0:1 (10.0.101.101)";
        assert!(found.is_none() && search.reason(now).to_string().contains(expected), "{}", search.reason(now));

        assert_eq!(shake(&topology, now + pause, |_| true).0.map(|rails| rails.len()), Some(2));
    }
}
