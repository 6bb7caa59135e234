//! Notes which accelerators were at work in a round with a fault. That only judges the generator: the models do not see it.

use std::collections::BTreeSet;

use testkit::backends::on_card;

use super::history::History;
use super::plan::{Act, FaultKind, Round};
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

/// Those that a whole run must reach.
pub fn required() -> &'static [&'static str] {
    if on_card() { &[SIDE, MOVE, READS, PASSING, RAILS, LEAVING] } else { &[SIDE, FLOWS, MOVE, PACKS] }
}

/// The state at the start of a round.
pub struct Start {
    sides: u64,
    reads: u64,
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
        Self { sides: scene.server.stats().side_connections, reads: card_reads(), has_two_rails }
    }

    pub fn report(self, scene: &PlannedPair, round: &Round, history: &History) {
        let successes = || history.calls.iter().filter_map(|call| call.success());
        let mut transports: BTreeSet<_> = successes().map(|stats| stats.transport).collect();
        transports.extend(scene.client.caller().transports());
        let has_repeated_over_tcp = successes().any(|stats| stats.retries > 0 && stats.transport == TCP.transport);
        let has_cable = round.fault.is_some_and(|fault| fault.kind == FaultKind::Cable { gives_up: false });
        // Packs have no counter, so this assumes that more than 100 messages in a long queue produce some.
        let has_flood = round.conversations.iter().any(|(plan, _)| plan.messages.len() > 100);
        let is_block = |number: usize| matches!(history.calls[number].act, Act::Put(_, BLOCK..));
        let passes = |pair: &[usize]| pair[0] > pair[1] && !is_block(pair[0]) && is_block(pair[1]);
        let starts = history.starts.iter().copied().filter(|number| history.calls[*number].has_succeeded_at_once());
        let has_passed = Vec::from_iter(starts).windows(2).any(passes);

        let all = [
            (SIDE, self.sides == 1),
            (FLOWS, self.sides > 1),
            (MOVE, scene.settings.is_cold && transports.len() > 1),
            (PACKS, has_flood && scene.settings.has_long_queues),
            (READS, card_reads() > self.reads),
            (PASSING, on_card() && has_passed),
            (RAILS, self.has_two_rails),
            (LEAVING, has_cable && has_repeated_over_tcp),
        ];
        all.iter().filter(|(_, is_reached)| *is_reached).for_each(|(name, _)| println!("{REACHED}{name}"));
    }
}
