//! The faults that the tests must find. Add one when a test has missed a fault, or is the only guard of a rule.

use super::mutation::Mutation;

/// The line that runs one case of ucblk.
macro_rules! ucblk {
    ($case:literal) => {
        concat!("cd raft && cargo test --test cluster -- --include-ignored --exact ", $case)
    };
}

/// The line that runs cases of `tests/verbs` with a UCX that has direct reads.
macro_rules! verbs {
    ($card:literal, $cases:literal) => {
        concat!(
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask ",
            $card,
            " cargo test --workspace --test verbs -- ",
            $cases
        )
    };
}

/// The lines that run the generated conversations with faults, over TCP and shared memory, and on the simulated card.
const FAULTS: &str = "cargo test --workspace --test ordinary -- tcp/generated_conversations_keep_the_guarantees";
const FAULTS_ON_CARD: &str = "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card prlimit --memlock=1073741824 \
                              cargo test --workspace --test ordinary -- card/generated_conversations";

/// Those seeds of [`FAULTS`] that fill the `receive_quota`, and that stop a server during its first request.
const QUOTA_AND_STOP: &str = "UCRPC_SEED=68 UCRPC_SESSIONS=4 \
                            cargo test --workspace --test ordinary -- tcp/generated_conversations_keep_the_guarantees";

/// The line that tries every short sequence of events on a channel's connections.
const SEQUENCES: &str = "cargo test -p ucrpc-proto --lib -- gate::tests::no_sequence";

/// The line that simulates a channel and its servers.
const GUARANTEES: &str = "cargo test --workspace --test guarantees";

/// The line that tries every order of events on a side connection.
const SIDE_PROTOCOL: &str = "cargo test -p ucrpc-proto --lib -- flows::sides::tests";

/// Faults in a crate come before those in the crates that depend on it, which saves builds.
pub(crate) const MUTATIONS: &[Mutation] = &[
    Mutation {
        name: "forgotten-peak",
        file: "transport/proto/src/memory/pinning/limit.rs",
        from: " + (peak - lent)",
        to: "",
        test: "cargo test -p ucrpc-proto --lib -- pinning::tests::a_server_that_keeps_nothing",
    },
    Mutation {
        name: "uncounted-keepalive",
        file: "transport/proto/src/channel/flows/sides.rs",
        from: "pub fn on_keepalive_sent(&mut self) {",
        to: "pub fn on_keepalive_sent(&mut self) {
                 if self.is_open() {
                     return;
                 }",
        test: SIDE_PROTOCOL,
    },
    Mutation {
        name: "unnoticed-loss",
        file: "transport/proto/src/channel/flows/sides.rs",
        from: "Inbound::Joining | Inbound::Broken if !self.has_got(expected) => return Err(Lost),",
        to: "Inbound::Joining | Inbound::Broken if !self.has_got(expected) => self.confirm(unsent),",
        test: SIDE_PROTOCOL,
    },
    Mutation {
        name: "move-to-a-stalled-socket",
        file: "transport/proto/src/channel/flows/sides.rs",
        from: "let has_arrived = matches!(route, Route::Side(_));",
        to: "let has_arrived = true;",
        test: "cargo test -p ucrpc-proto --lib -- a_stream_that_was_moving",
    },
    Mutation {
        name: "growth-from-the-quota",
        file: "transport/proto/src/connection/window/reserve.rs",
        from: "2 * self.lent.load(Relaxed)",
        to: "0",
        test: "cargo test -p ucrpc-proto --lib -- connection::window::tests",
    },
    Mutation {
        name: "unbounded-backlog",
        file: "transport/proto/src/rdma/transfers/pacing.rs",
        from: "(has_stopped && progress.unread.bodies <= MAX_SENDS)",
        to: "has_stopped",
        test: verbs!("card", "blocks/a_small_call_passes_the_blocks_that_have_waited"),
    },
    Mutation {
        name: "starved-blocks",
        file: "transport/proto/src/rdma/transfers/pacing.rs",
        from: "self.congestion.start(now);",
        to: "",
        test: verbs!("card", "blocks/thousands_of_gets"),
    },
    Mutation {
        name: "left-bytes",
        file: "transport/proto/src/channel/outage/rules.rs",
        from: "_ if has_messages => Verdict::Wait,",
        to: "",
        test: SEQUENCES,
    },
    Mutation {
        name: "moved-from-bytes",
        file: "transport/proto/src/channel/gate.rs",
        from: "self.change.is_some() && !is_needed",
        to: "self.change.is_some() && (is_needed || self.is_open())",
        test: SEQUENCES,
    },
    Mutation {
        name: "passed-silent-bytes",
        file: "transport/proto/src/channel/outage/rules.rs",
        from: "has_messages && cause == Cause::Path",
        to: "has_messages && cause == Cause::Unknown",
        test: SEQUENCES,
    },
    Mutation {
        name: "no-fence-on-tcp",
        file: "rpc/src/client/gate.rs",
        from: "self.settled.load(Ordering::Acquire) && !self.is_known_ucrpc()",
        to: "!self.is_known_ucrpc()",
        test: GUARANTEES,
    },
    Mutation {
        name: "another-users-connection",
        file: "rpc/src/client/table.rs",
        from: "return Err(Refusal::Foreign);",
        to: "drop(Refusal::Foreign);",
        test: GUARANTEES,
    },
    Mutation {
        name: "lost-renewal",
        file: "rpc/src/client/renewal.rs",
        from: "Renewal { credentials, is_due: true }",
        to: "Renewal { credentials, is_due: false }",
        test: GUARANTEES,
    },
    Mutation {
        name: "ignored-fence",
        file: "transport/proto/src/channel/gate.rs",
        from: "Phase::Spare | Phase::Answered)",
        to: "Phase::Spare | Phase::Fenced | Phase::Answered)",
        test: GUARANTEES,
    },
    Mutation {
        name: "lost-bell",
        file: "transport/src/shm/sides.rs",
        from: "pub(super) fn ring(&self) {",
        to: "pub(super) fn ring(&self) {
                 static BELLS: AtomicUsize = AtomicUsize::new(1);
                 if BELLS.fetch_add(1, std::sync::atomic::Ordering::Relaxed) % 10 == 0 { return; }",
        test: "cargo test --workspace --test contract -- shm/each_frame_wakes",
    },
    Mutation {
        name: "endless-spin",
        file: "transport/src/driver/run.rs",
        from: "|| spin.is_over(",
        to: "&& spin.is_over(",
        test: "UCRPC_BACKENDS=tcp cargo test --workspace --test contract -- every_wait_policy_works",
    },
    Mutation {
        name: "unguarded-write",
        file: "transport/src/driver/run.rs",
        from: "may panic.\n            self.guarded(key, |core| {",
        to: "may panic.\n            (|step: &dyn Fn(&mut Self)| step(self))(&|core| {",
        test: "cargo test --workspace --test hostile -- data_that_shares_a_write",
    },
    Mutation {
        name: "thread-woken-for-batch",
        file: "transport/src/driver/borrow.rs",
        from: "&& is_on_worker()",
        to: "&& false",
        test: "cargo test --workspace --test ordinary -- paced_streams_of_a_server",
    },
    Mutation {
        name: "unlimited-lag",
        file: "transport/src/shared/lag.rs",
        from: "|limit| sent >= limit",
        to: "|limit| sent >= limit << 20",
        test: "cargo test --workspace --test ordinary -- tcp/the_requests_of_a_client_that_lags",
    },
    Mutation {
        name: "unanchored-bodies",
        file: "transport/src/ucx/am.rs",
        from: "Hold::Anchor(anchor);",
        to: "Hold::Anchor(Anchor::new(anchor.take().into()));",
        test: verbs!("card", "late/a_closing_"),
    },
    Mutation {
        name: "fragmented-get",
        file: "transport/src/ucx/fetch.rs",
        from: "registry.needs.copied_get",
        to: "registry.needs.copied_get.max(16_382)",
        test: verbs!("card --connectx", "late/no_fragment_"),
    },
    Mutation {
        name: "inline-announcements",
        file: "transport/src/ucx/endpoint.rs",
        from: "self.max_header() >= PADDED",
        to: "self.max_header() < PADDED",
        test: verbs!("card --connectx", "late/a_pair_that_announcements_"),
    },
    Mutation {
        name: "hidden-failures",
        file: "transport/src/ucx/endpoint.rs",
        from: "misses_events.set(true)",
        to: "misses_events.set(false)",
        test: verbs!("card --connectx", "_without_devx"),
    },
    Mutation {
        name: "stale-arming",
        file: "transport/src/ucx/devx.rs",
        from: "&& !makes_completion_queues",
        to: "&& makes_completion_queues",
        test: verbs!("card --connectx", "devx/ucx_"),
    },
    Mutation {
        name: "assumed-devx",
        file: "transport/src/ucx/devx.rs",
        from: "\"yes\"",
        to: "\"try\"",
        test: verbs!("card --connectx", "devx/a_kernel_without_"),
    },
    Mutation {
        name: "endless-wire-up",
        file: "transport/src/ucx/endpoint/overdue.rs",
        from: "is_overdue && !(",
        to: "false && !(",
        test: verbs!("card", "leftovers/a_server_gives_up_"),
    },
    Mutation {
        name: "unpaired-reads",
        file: "transport/src/link/ucx/pairing.rs",
        from: "{ Some(paired) } else { None }",
        to: "{ Some(paired) } else { Some(Paired { ep: self.id(), number: 0 }) }",
        test: FAULTS_ON_CARD,
    },
    Mutation {
        name: "early-proof",
        file: "transport/src/ucx/endpoint/path_validation.rs",
        from: "may_mix_lanes && slot.settling.get() > 0",
        to: "may_mix_lanes && slot.settling.get() > 100",
        test: "cargo xtask card cargo test --workspace --lib -- --ignored arrivals_over_rc_and",
    },
    Mutation {
        name: "early-repeat",
        file: "transport/src/link/ucx/stuck.rs",
        from: "self.say(&if core.is_accepted {",
        to: "if !core.is_accepted {
                 core.shared.peer.advance(Leave::Confirmed);
                 return Err(error());
             }
             self.say(&if core.is_accepted {",
        test: FAULTS_ON_CARD,
    },
    Mutation {
        name: "free-retry",
        file: "rpc/src/client/attempts/schedule.rs",
        from: "self.policy_repeats(&stuck_error().into(), false) &&",
        to: "(self.policy_repeats(&stuck_error().into(), false) || self.stats.attempts > 0) &&",
        test: FAULTS_ON_CARD,
    },
    Mutation {
        name: "lost-turn-in-a-pool",
        file: "rpc/src/client/balance/pick.rs",
        from: "self.endpoints.is_some() || search.waits_for_upgrade()",
        to: "self.queue.is_pooled",
        test: "cargo test --workspace --test rpc -- a_call_of_a_pool_keeps_its_turn",
    },
    Mutation {
        name: "shuffled-held-calls",
        file: "rpc/src/client/attempts/schedule.rs",
        from: "self.extended.as_ref().is_some_and(|it| it.is_new) && !self.channel.subchannels.is_pooled",
        to: "false",
        test: "cargo test --workspace --test ordinary -- tcp/held_calls_take",
    },
    Mutation {
        name: "truncated-upload",
        file: "rpc/src/mux/state.rs",
        from: "self.recv = RecvState::Lost(status);",
        to: "if matches!(self.recv, RecvState::Open) {
                 self.recv = RecvState::Lost(status);
             }",
        test: "cargo test --workspace --lib -- dropped_requests_do_not_look_complete",
    },
    Mutation {
        name: "dropped-first-request",
        file: "rpc/src/server/prpc/session.rs",
        from: "matches!(self.state, State::New) && phase == ServerPhase::Draining",
        to: "false",
        test: QUOTA_AND_STOP,
    },
    Mutation {
        name: "unpaused-sides",
        file: "rpc/src/side/set.rs",
        from: "pause.lock().begin(now);",
        to: "_ = (pause, now);",
        test: "cargo test --workspace --test ordinary -- the_channel_pauses_its_side_connections",
    },
    Mutation {
        name: "spread-bytes",
        file: "rpc/src/side/path.rs",
        from: "may_be_passed: false",
        to: "may_be_passed: true",
        test: FAULTS,
    },
    Mutation {
        name: "overtaking-end",
        file: "rpc/src/side/connection.rs",
        from: "let (at, sent_head) = ",
        to: "use crate::wire::{Limits, Step, StreamFrameKind::{Close, End}, parse};
             let is_end = matches!(parse(&head, &Limits::DEFAULT), Ok(Step::Strm(it)) if matches!(it.meta.kind, Close | End));
             let next = match next {
                 Next::Numbered { at, .. } if is_end => Next::Side(at),
                 next => next,
             };
             let (at, sent_head) = ",
        test: "cargo test --workspace --test ordinary -- generated_conversations_keep_their_order",
    },
    Mutation {
        name: "unpaced-own-dispatcher",
        file: "rpc/src/side/blocks.rs",
        from: "sides.is_some() || pacer.is_some()",
        to: "sides.is_some()",
        test: verbs!("card", "blocks/a_small_call_passes_a_deep_queue"),
    },
    Mutation {
        name: "needless-side",
        file: "transport/proto/src/channel/flows/sides.rs",
        from: "self.is_required |= !offer.can_wait;",
        to: "self.is_required = true;",
        test: verbs!("card", "blocks/a_side_connection_opens_only"),
    },
    Mutation {
        name: "sticky-member",
        file: "names/src/route.rs",
        from: "failures: position.failures.wrapping_add(1), since: Instant::now()",
        to: "failures: (position.failures + 1) % self.hosts.len(), since: position.since",
        test: "cargo test --workspace --test rpc -- --ignored cluster/tcp/real_etcd_outages",
    },
    Mutation {
        name: "unconfirmed-read",
        file: "raft/ucblk/src/node/replica.rs",
        from: "self.confirm().await?;\n        let data",
        to: "if !self.raft.is_leader() { return Err(ucrpc_openraft::not_leader(None)); } let data",
        test: ucblk!("rules/a_deposed_leader_answers_no_read"),
    },
    Mutation {
        name: "repeated-write",
        file: "raft/ucblk/src/machine.rs",
        from: "is_new.then(",
        to: "true.then(",
        test: ucblk!("rules/a_repeated_write_takes_effect_once"),
    },
    Mutation {
        name: "unfenced-owner",
        file: "raft/ucblk/src/machine.rs",
        from: "if self.is_owned_by(write.epoch)",
        to: "if self.ownership.is_open",
        test: ucblk!("rules/an_old_owner_is_fenced"),
    },
    Mutation {
        name: "unsynced-log",
        file: "raft/ucblk/src/store/wal.rs",
        from: "self.log.flush(true,",
        to: "self.log.flush(false,",
        test: ucblk!("syncs/no_write_is_answered_without_a_sync"),
    },
    Mutation {
        name: "unsynced-checkpoint",
        file: "raft/ucblk/src/store/image.rs",
        from: "self.sync().map(|()| synced)",
        to: "Ok(synced)",
        test: ucblk!("syncs/a_checkpoint_syncs_before_it_renames"),
    },
    Mutation {
        name: "ignored-hash",
        file: "raft/ucblk/src/store/image.rs",
        from: "hash(block).to_le_bytes()]",
        to: "u64::from(crc32c::crc32c(block)).to_le_bytes()]",
        test: ucblk!("rot/a_stale_superblock_is_noticed"),
    },
    Mutation {
        name: "hidden-damage",
        file: "raft/ucblk/src/store/delta.rs",
        from: "Patch { runs, damaged }",
        to: "Patch { runs, damaged: Vec::new() }",
        test: ucblk!("rot/a_lost_checksum_brings_no_old_block_back"),
    },
    Mutation {
        name: "torn-voter",
        file: "raft/ucblk/src/node/recovery.rs",
        from: "if last >= Some(&needed)",
        to: "if true",
        test: ucblk!("tears/a_torn_replica_elects_nobody_who_lacks_its_entries"),
    },
    Mutation {
        name: "cached-file",
        file: "raft/ucblk/src/store/folder.rs",
        from: "handle.drop_pages()",
        to: "handle.sync()",
        test: ucblk!("pools/logs_recover_if_their_nodes_die_at_a_failed_sync"),
    },
    Mutation {
        name: "uncut-log",
        file: "raft/ucblk/src/store/wal.rs",
        from: "tear::cut_back(&self.path, end)",
        to: "tear::cut_back(&self.path, end + (1 << 40))",
        test: ucblk!("pools/a_volume_goes_on_after_a_failed_sync_while_a_node_is_down/256M"),
    },
    Mutation {
        name: "unreadable-log",
        file: "raft/ucblk/src/store/log.rs",
        from: "Err(_) if folder.failure().is_none()",
        to: "Err(error) if error.kind() == io::ErrorKind::InvalidData",
        test: ucblk!("pools/logs_recover_if_their_nodes_die_at_a_failed_sync"),
    },
    Mutation {
        name: "cached-scrub",
        file: "raft/ucblk/src/store/image.rs",
        from: "self.inspect_in(range, Source::Disk)",
        to: "self.inspect(range)",
        test: ucblk!("pools/verify_and_the_scrub_read_the_disk"),
    },
];
