//! The order in which a client tries paths, given what its process has learned.
//!
//! Without any history, that is the order of their ranks. The history has two records for each path: one for this server, and one for
//! all servers that have the same cards. They change the order in these ways:
//!
//! - A network in which nothing has worked loses its turn to the others after every two silent ports.
//! - Among equally good paths, those come first whose ports have failed least, here or with similar servers.
//! - When time runs out, a last attempt takes a path that has worked.
//! - A client that [requires RDMA](Search::without_tcp) has no TCP to use during a pause. If all likely paths have failed, each of
//!   its handshakes tries one of them again, unless another handshake of the process has just done so.
//!
//! A channel that has not got the best path comes back with a [`Goal`], for one attempt at a better one. So hints and other servers only
//! delay a path, and never exclude it.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::{Duration, Instant},
};

use super::{
    MAX_PORTS, Path, Rail, Topology,
    history::{History, Record},
    probe::Fault,
};
use crate::{
    FallbackReason,
    channel::retry::{Goal, Grade, Shortfall},
};

/// One silent port may be broken. So many suggest that the hosts do not share its network.
const SILENT_PORTS: u32 = 2;

/// Different subnet managers count like so many silent ports.
const APART: u32 = 8;

/// How often all clients of a process that require RDMA together try a path that has failed. UCX keeps the endpoints of a failed proof
/// for half a minute on both sides, so a crowd of channels would otherwise use up their queue pairs and locked memory.
const RETEST: Duration = Duration::from_secs(1);

/// A path, with its keys in the history.
struct Candidate {
    path: Path,
    /// The GIDs identify both hosts, under whichever address the server was dialled.
    here: u64,
    similar: u64,
}

/// A path, with its records.
#[derive(Clone, Copy)]
struct Known<'a> {
    index: usize,
    path: &'a Path,
    here: Option<Record>,
    /// That for this server, or else that for similar ones.
    nearest: Option<Record>,
}

impl Known<'_> {
    fn fault(&self) -> Option<Fault> {
        self.here?.fault
    }

    fn pause(&self, now: Instant) -> Option<Duration> {
        self.fault()?;
        self.here?.strikes.pause(now)
    }

    fn is_being_retested(&self, now: Instant) -> bool {
        self.here.and_then(|record| record.retested).is_some_and(|began| now < began + RETEST)
    }

    fn is_proven(&self) -> bool {
        self.nearest.is_some_and(|record| record.fault.is_none())
    }

    /// Returns true if the path would probably work in a sound cluster.
    fn is_expected(&self) -> bool {
        let rank = self.path.rank;
        (!rank.is_apart && rank.better_partners == 0) || self.nearest.is_some_and(|record| record.has_worked)
    }

    /// Returns true if a channel that `has` this grade should try the path without delay. On TCP, it has more to gain.
    fn is_promising(&self, has: Option<Grade>) -> bool {
        match has {
            None => self.fault().is_none(),
            Some(_) => self.is_proven() || (self.nearest.is_none() && !self.path.rank.is_apart),
        }
    }
}

/// What the records say about one network.
#[derive(Default)]
struct Evidence {
    /// Some packet has passed.
    connects: bool,
    /// A bit for each port.
    silent_clients: u64,
    silent_servers: u64,
}

/// A failed attempt, for the log.
#[derive(Debug)]
pub struct Finding {
    pub text: String,
    /// It is new, and suggests a fault. Silence is normal between ports that nobody has connected.
    pub is_alarming: bool,
}

/// The paths of one handshake.
pub struct Search {
    pub topology: Topology,
    goal: Option<Goal>,
    /// Those for which both sides may have a worker, the best one first.
    candidates: Vec<Candidate>,
    /// The one that is being tried.
    current: usize,
    is_last_attempt: bool,
    /// A random number, if the client has no connection and takes none over TCP.
    without_tcp: Option<u32>,
    /// A path has failed in this handshake.
    pub has_failed: bool,
    /// The first path for which a side had no worker, and why.
    no_worker: Option<(Grade, FallbackReason)>,
}

impl Search {
    pub fn new(topology: Topology, goal: Option<Goal>) -> Self {
        let cards = hash(topology.server.list.iter().map(|port| (&port.name, port.link, port.rate, port.sm_lid)));
        let [client, server] = [&topology.client, &topology.server]
            .map(|side| side.list.iter().map(|port| hash([(&port.name, port.gid)])).collect::<Vec<_>>());

        let candidate = |path: Path| Candidate {
            here: hash(path.rails.iter().map(|rail| (client[rail.client], server[rail.server]))),
            similar: hash(path.rails.iter().map(|rail| (client[rail.client], cards, rail.server))),
            path,
        };
        let candidates = topology.paths().into_iter().map(candidate).collect();
        Self {
            topology,
            goal,
            candidates,
            current: 0,
            is_last_attempt: false,
            without_tcp: None,
            has_failed: false,
            no_worker: None,
        }
    }

    /// Searches for a client that requires RDMA. `luck` is a random number. This changes nothing for a channel that looks for a better path.
    pub fn without_tcp(self, luck: u32) -> Self {
        Self { without_tcp: self.goal.is_none().then_some(luck), ..self }
    }

    /// The path that [`Self::advance`] has chosen.
    pub fn current(&self) -> &Path {
        &self.candidates[self.current].path
    }

    /// Chooses the next path, or returns false if the handshake should end over TCP. `is_late` says that there is no time for another failure.
    pub fn advance(&mut self, history: &History, now: Instant, is_late: bool) -> bool {
        if self.is_last_attempt {
            return false;
        }
        self.is_last_attempt = self.has_failed && (is_late || self.above().is_some());

        let all = self.known(history, now);
        let mut pool: Vec<_> = all.iter().copied().filter(|known| known.pause(now).is_none()).collect();

        if let Some(luck) = self.without_tcp {
            pool.retain(|known| !known.is_being_retested(now));
            if self.has_failed && has_just_guessed(&all) {
                return false;
            }
            if let Some(failed) = to_repeat(&all, &pool, luck).filter(|_| !self.has_failed) {
                let free = failed.iter().filter(|known| !known.is_being_retested(now));
                let Some(next) = free.min_by_key(|known| known.here.map(|record| record.tried)) else { return false };
                (self.current, self.is_last_attempt) = (next.index, true);
                return true;
            }
        }

        if self.is_last_attempt {
            pool.retain(Known::is_proven);
        } else if let Some(goal) = self.goal.filter(|_| !self.has_failed) {
            pursue(goal, &mut pool);
        } else if self.has_failed {
            // The pauses of many better paths could keep ending before a sound one has its turn.
            narrow(&mut pool, |known| known.fault().is_none());
        }

        let Some(next) = self.likeliest(&all, &pool, now) else { return false };
        self.current = next;
        true
    }

    /// The server's dispatchers take turns among equal paths.
    fn likeliest(&self, all: &[Known<'_>], pool: &[Known<'_>], now: Instant) -> Option<usize> {
        let networks = self.evidence(all, now);
        let mut client_faults = [0; MAX_PORTS];
        let mut server_faults = [0; MAX_PORTS];
        for rail in all.iter().filter(|known| known.fault().is_some()).flat_map(|known| &known.path.rails) {
            client_faults[rail.client] += 1;
            server_faults[rail.server] += 1;
        }

        let order = |known: &Known<'_>| {
            let Path { rails, rank, network } = known.path;
            let evidence = &networks[network];
            let silent = evidence.silent_clients.count_ones().max(evidence.silent_servers.count_ones());
            let doubt = if evidence.connects { 0 } else { (silent + u32::from(rank.is_apart) * APART) / SILENT_PORTS };

            let strikes = known.here.map_or(0, |record| record.strikes.count);
            let faults: u32 = rails.iter().map(|rail| client_faults[rail.client] + server_faults[rail.server]).sum();
            let risk = (strikes, known.nearest.is_some(), faults, rank.better_partners);
            (
                doubt,
                Reverse(known.path.grade()),
                if known.is_proven() { Default::default() } else { risk },
                rank.distance,
            )
        };

        let best = pool.iter().map(order).min()?;
        let equals: Vec<_> = pool.iter().filter(|known| order(known) == best).collect();
        Some(equals[usize::from(self.topology.server.turn) % equals.len()].index)
    }

    /// A new connection's first attempt heeds only the silence of this server, during its pause. Otherwise one broken server or an old
    /// fault would send connections that cannot move to a slow network.
    fn evidence(&self, all: &[Known<'_>], now: Instant) -> BTreeMap<Rail, Evidence> {
        let heeds_all = self.has_failed || self.goal.is_some();
        let mut networks = BTreeMap::<_, Evidence>::new();

        for known in all {
            let evidence = networks.entry(known.path.network).or_default();
            let Some(record) = known.nearest else { continue };
            if !record.fault.is_some_and(Fault::is_total) {
                evidence.connects = true;
            } else if heeds_all || known.pause(now).is_some() {
                evidence.silent_clients |= 1 << known.path.rails[0].client;
                evidence.silent_servers |= 1 << known.path.rails[0].server;
            }
        }
        networks
    }

    /// The handshake begins to try the path that [`Self::advance`] has chosen.
    pub fn note_attempt(&self, history: &mut History, now: Instant) {
        history.note_attempt(self.candidates[self.current].here, now);
    }

    pub fn note_success(&self, history: &mut History, now: Instant) {
        let candidate = &self.candidates[self.current];
        history.note_success(candidate.here, now);
        history.note_success(candidate.similar, now);
    }

    pub fn note_fault(&mut self, history: &mut History, fault: Fault, now: Instant) -> Finding {
        self.has_failed = true;
        let before = self.look_up(self.current, history, now);
        let candidate = &self.candidates[self.current];
        history.note_fault(candidate.here, fault, now);
        history.note_fault(candidate.similar, fault, now);

        let is_surprise = before.is_expected() && before.nearest.is_none_or(|record| record.has_worked);
        let is_alarming = before.fault().is_none() && (is_surprise || !fault.is_total());
        Finding { text: self.explain(before.path, fault), is_alarming }
    }

    /// Drops all paths that need the same worker as the current one. `end` selects the side that has none.
    pub fn note_no_worker(&mut self, end: fn(&Rail) -> usize, reason: FallbackReason) {
        let current = self.current().clone();
        self.candidates.retain(|other| other.path.rails.iter().map(end).ne(current.rails.iter().map(end)));
        self.no_worker.get_or_insert((current.grade(), reason));
    }

    /// Why the connection uses TCP. A single rail names the culprit better than a path of several.
    pub fn reason(&self, history: &History, now: Instant) -> FallbackReason {
        let failed = self.known(history, now).into_iter().filter_map(|known| Some((known, known.fault()?)));
        let failed = failed.filter(|(known, _)| known.is_expected() || self.no_worker.is_none());
        if let Some((known, fault)) = failed.min_by_key(|(known, _)| (!known.is_expected(), known.path.rails.len())) {
            return FallbackReason::Unreachable(self.explain(known.path, fault).into());
        }
        if let Some((_, reason)) = &self.no_worker {
            return reason.clone();
        }

        let between = self.topology.describe(&[Rail { client: 0, server: 0 }]);
        let text = format!(
            "there is no rail {between}, nor between other ports: their link layers or ip versions differ, or \
             UCX_IB_ROCE_LOCAL_SUBNET forbids it"
        );
        FallbackReason::Unreachable(text.into())
    }

    /// Why a later handshake may find a better path than this one has `found`.
    pub fn shortfall(&self, history: &History, found: Option<Grade>, now: Instant) -> Option<Shortfall> {
        let has = found.max(self.above());
        let mut better = self.known(history, now);
        better.retain(|known| Some(known.path.grade()) > has);

        if found.is_none() && !self.has_failed && better.iter().all(|known| known.fault().is_none()) {
            // Something else than the paths is in the way, which the reason names.
            return None;
        }
        if (found.is_some() || self.has_failed) && better.iter().any(|known| known.is_promising(has)) {
            return Some(Shortfall::PathsLeft);
        }

        let lacks_worker = self.no_worker.as_ref().is_some_and(|(grade, _)| Some(*grade) > has);
        if lacks_worker || has.is_some_and(|grade| self.topology.may_get_faster_than(grade.rate)) {
            return Some(Shortfall::Lasting(Duration::ZERO));
        }
        better.iter().map(|known| known.pause(now).unwrap_or_default()).min().map(Shortfall::Lasting)
    }

    fn above(&self) -> Option<Grade> {
        self.goal?.above
    }

    fn explain(&self, path: &Path, fault: Fault) -> String {
        let between = self.topology.describe(&path.rails);
        if path.rank.is_apart && fault.is_total() {
            return format!(
                "no packet passes {between}: they have different subnet managers, so their fabrics seem separate"
            );
        }
        fault.explain(&between)
    }

    fn known(&self, history: &History, now: Instant) -> Vec<Known<'_>> {
        (0..self.candidates.len()).map(|index| self.look_up(index, history, now)).collect()
    }

    fn look_up(&self, index: usize, history: &History, now: Instant) -> Known<'_> {
        let Candidate { path, here, similar } = &self.candidates[index];
        let here = history.get(*here, now);
        Known { index, path, here, nearest: here.or_else(|| history.get(*similar, now)) }
    }
}

/// Keeps the paths that a channel has come back for. If none is promising, such attempts are minutes apart, and any fixed order would
/// leave some paths waiting for days. So this draws one, and mostly one of the best that should work.
fn pursue(goal: Goal, pool: &mut Vec<Known<'_>>) {
    if !narrow(pool, |known| Some(known.path.grade()) > goal.above) {
        narrow(pool, Known::is_proven);
        return;
    }
    if narrow(pool, |known| known.is_promising(goal.above)) {
        return;
    }

    let quarter = goal.luck % 4;
    if quarter >= 1 {
        narrow(pool, Known::is_expected);
    }
    if quarter >= 2 {
        let best = pool.iter().map(|known| known.path.grade()).max();
        pool.retain(|known| Some(known.path.grade()) == best);
    }
    *pool = vec![pool[goal.luck as usize / 4 % pool.len()]];
}

/// The failed paths of which to try one in spite of its pause, unless the `pool` of those without a pause has a better choice. The paths that
/// would work in a sound cluster take turns. The others get at most a quarter of the handshakes, or else those between unconnected ports
/// would delay the end of an outage.
fn to_repeat<'a>(all: &[Known<'a>], pool: &[Known<'_>], luck: u32) -> Option<Vec<Known<'a>>> {
    let mut failed: Vec<_> = all.iter().copied().filter(|known| known.fault().is_some()).collect();
    let explores = !narrow(&mut failed, Known::is_expected) || (luck.is_multiple_of(4) && !has_just_guessed(all));
    let has_better = pool.iter().any(|known| if known.is_expected() { known.fault().is_none() } else { explores });
    (!has_better && !failed.is_empty()).then_some(failed)
}

/// Returns true if the latest fault with this server is that of an unlikely path, although some path to it has worked. A client without
/// TCP then tries a likely one next, because the link may be back.
fn has_just_guessed(all: &[Known<'_>]) -> bool {
    let failed = all.iter().filter(|known| known.fault().is_some());
    let latest = failed.max_by_key(|known| known.here.map(|record| record.tried));
    latest.is_some_and(|known| !known.is_expected())
        && all.iter().any(|known| known.here.is_some_and(|it| it.has_worked))
}

/// Keeps the paths that fit, and returns true, unless there are none.
fn narrow<'a>(pool: &mut Vec<Known<'a>>, fits: impl Fn(&Known<'a>) -> bool) -> bool {
    let has_any = pool.iter().any(&fits);
    if has_any {
        pool.retain(fits);
    }
    has_any
}

pub(super) fn hash(values: impl IntoIterator<Item = impl Hash>) -> u64 {
    let mut hasher = DefaultHasher::new();
    values.into_iter().for_each(|value| value.hash(&mut hasher));
    hasher.finish()
}
