//! Notes which accelerators were at work in a round with a fault. That only judges the generator: the models do not see it.

use std::collections::BTreeSet;
use std::sync::Mutex;

use bytes::Bytes;
use testkit::backends::on_card;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use ucrpc::raw::__private::wire::FRAME_HEADER_LEN;

use super::history::History;
use super::plan::{Act, FaultKind, Round};
use super::play::Seen;
use super::scene::PlannedPair;
use crate::case::TCP;

/// A session prints this before each accelerator that it has reached.
pub const REACHED: &str = "reached: ";

/// Over RDMA, small calls may pass an attachment of this length.
const BLOCK: usize = 16 << 10;

const SIDE: &str = "side connection";
const FLOWS: &str = "flows";
const MOVE: &str = "move from TCP";
const PACKS: &str = "packs";
const READS: &str = "RDMA reads";
const PASSING: &str = "passing";
const RAILS: &str = "second rail";
const LEAVING: &str = "leaving RDMA";
const HEDGING: &str = "hedging";
const STREAM_WINDOW: &str = "grown stream window";
const CREDIT: &str = "grown connection window";
const ROUNDS: &str = "write shared by callers";
const BATCHES: &str = "write shared by tasks of a server";

/// The accelerators that no counter shows, by the module that logs their work. The first change of a window is a growth, because it
/// begins at its smallest.
const LOGS: [(&str, &str); 4] = [
    ("ucrpc_rpc::mux::window", STREAM_WINDOW),
    ("ucrpc_transport::link::tcp::window", CREDIT),
    ("ucrpc_rpc::client::answers", ROUNDS),
    ("ucrpc_transport::driver::lend::hosted", BATCHES),
];

/// Those that have been at work in this process.
static LOGGED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// Those that a whole run must reach.
pub fn required() -> &'static [&'static str] {
    if on_card() {
        &[SIDE, MOVE, READS, PASSING, RAILS, LEAVING, HEDGING, ROUNDS]
    } else {
        &[SIDE, FLOWS, MOVE, PACKS, HEDGING, STREAM_WINDOW, CREDIT, ROUNDS, BATCHES]
    }
}

struct LogWatch;

impl<S: Subscriber> Layer<S> for LogWatch {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let logs = LOGS.iter().filter(|(target, _)| *target == event.metadata().target());
        LOGGED.lock().unwrap().extend(logs.map(|(_, name)| name));
    }
}

/// Installs the process's subscriber, which follows [`LOGS`].
pub fn watch_logs() {
    let targets = Targets::from_iter(LOGS.map(|(target, _)| (target, Level::TRACE)));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(targets).with(LogWatch)).unwrap();
}

fn is_logged(name: &str) -> bool {
    LOGGED.lock().unwrap().contains(name)
}

/// Call this when a fault begins, because a window that grows afterwards has not met it.
pub fn report_grown_windows() {
    [STREAM_WINDOW, CREDIT].into_iter().filter(|name| is_logged(name)).for_each(|name| println!("{REACHED}{name}"));
}

/// Returns true if two messages have arrived in one frame. They are then slices of one buffer, with no room for a header between them.
fn share_a_frame(first: &Bytes, second: &Bytes) -> bool {
    let gap = second.as_ptr().addr().wrapping_sub(first.as_ptr_range().end.addr());
    !first.is_empty() && !second.is_empty() && gap < FRAME_HEADER_LEN / 2
}

/// The state at the start of a round.
pub struct Start {
    sides: u64,
    reads: u64,
    hedges: u64,
    has_two_rails: bool,
}

fn card_reads() -> u64 {
    let counts = std::fs::read_to_string(format!("/proc/{}/card_counts", std::process::id())).unwrap_or_default();
    counts.lines().find_map(|line| line.strip_prefix("reads ")?.parse().ok()).unwrap_or(0)
}

impl Start {
    pub fn of(scene: &PlannedPair) -> Self {
        let path = scene.client.caller().connection_infos().pop().map(|info| info.transport.to_string());
        let has_two_rails = path.is_some_and(|path| path.contains("sim0") && path.contains("sim1"));
        let (sides, hedges) = (scene.server.stats().side_connections, scene.client.caller().stats().hedges);
        Self { sides, reads: card_reads(), hedges, has_two_rails }
    }

    /// Prints what the round has reached. `seen` is what the parties of its conversations have read.
    pub fn report<'a>(
        self,
        scene: &PlannedPair,
        round: &Round,
        history: &History,
        seen: impl Iterator<Item = &'a Seen>,
    ) {
        let successes = || history.calls.iter().filter_map(|call| call.success());
        let mut transports: BTreeSet<_> = successes().map(|stats| stats.transport).collect();
        transports.extend(scene.client.caller().transports());
        let has_repeated_over_tcp = successes().any(|stats| stats.retries > 0 && stats.transport == TCP.transport);
        let has_cable = round.faults().any(|fault| fault.kind == FaultKind::Cable { gives_up: false });
        let has_packs = seen.flat_map(|seen| seen.messages.windows(2)).any(|pair| share_a_frame(&pair[0], &pair[1]));
        let is_block = |number: usize| matches!(history.calls[number].act, Act::Put(_, BLOCK..));
        let passes = |pair: &[usize]| pair[0] > pair[1] && !is_block(pair[0]) && is_block(pair[1]);
        let starts = history
            .starts
            .iter()
            .map(|(number, _)| *number)
            .filter(|number| history.calls[*number].has_succeeded_at_once());
        let has_passed = Vec::from_iter(starts).windows(2).any(passes);

        let all = [
            (SIDE, self.sides == 1),
            (FLOWS, self.sides > 1),
            (MOVE, scene.settings.is_cold && transports.len() > 1),
            (PACKS, has_packs),
            (READS, card_reads() > self.reads),
            (PASSING, on_card() && scene.settings.connections() == 1 && has_passed),
            (RAILS, self.has_two_rails),
            (LEAVING, has_cable && has_repeated_over_tcp),
            (HEDGING, scene.client.caller().stats().hedges > self.hedges),
            (ROUNDS, is_logged(ROUNDS)),
            (BATCHES, is_logged(BATCHES)),
        ];
        all.iter().filter(|(_, is_reached)| *is_reached).for_each(|(name, _)| println!("{REACHED}{name}"));
    }
}
