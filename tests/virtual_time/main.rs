//! A deterministic simulation: the real client and real servers on one thread, in virtual time.
//!
//! Each seed of a case runs twice, in processes of their own, and both must print the same history. A failure names the value of
//! `UCRPC_SEEDS` that repeats it. That variable also takes a range, such as `0..1000`.
//!
//! What needs other threads is not simulated: borrowed loops, the worker pool, side connections, TLS and UCX.

mod age;
mod batches;
mod clock;
mod cluster;
mod faults;
mod overload;
mod relay;
mod revocation;
mod service;
mod streams;
mod timing;
mod world;

use std::ops::Range;
use std::process::{Command, ExitCode};
use std::time::Duration;

use libtest_mimic::{Arguments, Failed, Trial};
use testkit::scale;

use self::world::{Network, World};

/// Tells a child process its seed and its case.
const CHILD: &str = "UCRPC_SIMULATE";

/// By how much an event may miss its time: a round trip through the relay, and the resolution of clocks and timers.
const SLACK: Duration = relay::MAX_DELAY.saturating_mul(2).saturating_add(Duration::from_millis(9));

const ALL: &[Network] = &[Network::Unix, Network::SharedMemory, Network::Relayed];
const DIRECT: &[Network] = &[Network::Unix, Network::SharedMemory];
const WITH_GRPC: &[Network] = &[Network::Unix];
/// A plain socket has no heartbeats.
const WITH_HEARTBEATS: &[Network] = &[Network::SharedMemory];
/// The kernel accepts a plain socket without its server.
const WITH_HANDSHAKE: &[Network] = &[Network::SharedMemory];

struct Case {
    name: &'static str,
    run: fn(&mut World),
    /// The seeds take these in turn.
    networks: &'static [Network],
    /// How many seeds an ordinary run has.
    seeds: u64,
}

macro_rules! case {
    ($run:path, $networks:expr, $seeds:expr) => {
        Case { name: stringify!($run), run: $run, networks: $networks, seeds: $seeds }
    };
}

const CASES: &[Case] = &[
    case!(faults::calls_keep_their_promises_under_faults, ALL, 12),
    case!(timing::each_call_and_its_handler_end_at_their_own_deadline, ALL, 3),
    case!(timing::deadlines_hold_while_calls_with_other_timeouts_come_and_go, DIRECT, 2),
    case!(timing::a_call_ends_within_5_ms_of_its_deadline, ALL, 3),
    case!(timing::a_calls_timeout_covers_its_stream_and_the_channels_only_the_opening, ALL, 3),
    case!(timing::retries_back_off_and_end_at_the_deadline, ALL, 3),
    case!(timing::a_hedge_goes_to_another_server_on_time_and_the_loser_is_cancelled, ALL, 3),
    case!(timing::hedges_stay_within_the_budget_of_retries, ALL, 3),
    case!(timing::connecting_does_not_start_the_clock_of_hedges, DIRECT, 2),
    case!(timing::a_hedge_that_finds_no_connection_is_sent_later, DIRECT, 2),
    case!(timing::a_call_outlasts_the_pause_of_its_server_also_after_an_idle_time, ALL, 3),
    case!(timing::a_cluster_skips_a_server_without_heartbeats_until_it_returns, WITH_HEARTBEATS, 1),
    case!(timing::a_shutdown_waits_for_running_calls_until_its_grace_period_ends, ALL, 3),
    case!(timing::a_shutdown_waits_briefly_for_a_paused_client_which_loses_no_call, DIRECT, 2),
    case!(batches::callers_in_a_loop_keep_sharing_sends, &[Network::Unix], 3),
    case!(streams::every_balancer_avoids_a_server_whose_streams_fail_or_hang, DIRECT, 1),
    case!(streams::a_server_whose_streams_work_again_gets_its_share, DIRECT, 1),
    case!(streams::quiet_subscriptions_and_readers_that_leave_eject_nobody, DIRECT, 2),
    case!(streams::the_latency_of_a_stream_is_the_time_to_its_first_message, DIRECT, 2),
    case!(streams::an_idle_timeout_limits_each_wait_and_no_pause_of_the_reader, ALL, 3),
    case!(streams::a_stream_does_not_wait_for_a_paused_server_to_open_it, WITH_HEARTBEATS, 2),
    case!(cluster::the_first_burst_waits_briefly_for_more_servers_than_the_first, WITH_HANDSHAKE, 2),
    case!(cluster::the_faster_channel_of_a_group_gets_the_calls, DIRECT, 2),
    case!(cluster::keys_stay_with_their_servers_in_a_list_that_exceeds_the_descriptors, DIRECT, 1),
    case!(overload::an_overloaded_server_answers_near_its_capacity, DIRECT, 4),
    case!(overload::the_onset_wastes_little_work, DIRECT, 1),
    case!(overload::a_method_that_becomes_expensive_is_noticed, DIRECT, 1),
    case!(overload::cheap_calls_pass_next_to_a_flood, DIRECT, 1),
    case!(overload::handlers_that_mostly_wait_are_not_refused, DIRECT, 1),
    case!(overload::calls_that_queue_in_a_grpc_client_are_shed, WITH_GRPC, 1),
    case!(overload::dropping_calls_in_a_short_backlog_proves_no_overload, WITH_GRPC, 1),
    case!(overload::dropping_calls_early_proves_no_overload, WITH_GRPC, 1),
    case!(overload::dropping_a_tenth_of_the_calls_proves_no_overload, WITH_GRPC, 1),
    case!(age::clients_that_came_together_leave_one_by_one, ALL, 3),
    case!(age::only_the_grace_period_ends_calls_and_streams, ALL, 3),
    case!(age::calls_that_cross_the_signal_need_no_retry, ALL, 3),
    case!(age::a_client_is_asked_to_leave_only_after_it_has_shown_its_credentials, &[Network::SharedMemory], 1),
    case!(revocation::a_revoked_token_stops_new_calls_and_later_running_ones, ALL, 3),
    case!(revocation::a_token_that_is_renewed_under_load_fails_no_call, DIRECT, 2),
    case!(revocation::calls_and_streams_outlive_their_token_if_it_is_renewed, DIRECT, 1),
    case!(revocation::only_a_valid_token_of_the_same_identity_renews_a_stream, &[Network::Unix], 1),
    case!(revocation::a_renewal_that_arrives_in_the_grace_period_saves_a_stream, DIRECT, 1),
    case!(revocation::a_programs_own_identities_are_renewed_only_with_its_comparison, &[Network::Unix], 1),
    case!(revocation::a_new_token_leaves_a_silent_connection_only_after_a_timeout, &[Network::Unix], 1),
    case!(revocation::a_token_that_works_once_needs_no_recheck, DIRECT, 1),
];

fn main() -> ExitCode {
    if let Ok(order) = std::env::var(CHILD) {
        let (seed, name) = order.split_once(' ').expect("a seed and a case");
        simulate(CASES.iter().find(|case| case.name == name).expect("a case"), seed.parse().expect("a seed"));
    }

    let trial = |case: &'static Case| Trial::test(case.name, || seeds(case).try_for_each(|seed| run_twice(case, seed)));
    libtest_mimic::run(&Arguments::from_args(), CASES.iter().map(trial).collect()).exit_code()
}

fn seeds(case: &Case) -> Range<u64> {
    let Ok(text) = std::env::var("UCRPC_SEEDS") else { return 0..case.seeds * scale::scaled(1, 100) };
    let number = |text: &str| text.parse::<u64>().expect("UCRPC_SEEDS is a number, or a range such as 0..1000");

    let seeds = match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&text)..number(&text) + 1,
    };
    assert!(!seeds.is_empty(), "UCRPC_SEEDS is an empty range");
    seeds
}

fn run_twice(case: &Case, seed: u64) -> Result<(), Failed> {
    let first = history(case, seed)?;
    let second = history(case, seed)?;
    if first != second {
        let lines = first.lines().zip(second.lines()).find(|(one, other)| one != other);
        return Err(format!("two runs with UCRPC_SEEDS={seed} differ: {lines:#?}").into());
    }
    Ok(())
}

fn history(case: &Case, seed: u64) -> Result<String, Failed> {
    let folder = tempfile::tempdir()?;
    // The child cannot watch the real time itself.
    let mut child = Command::new("timeout");
    child.arg("300").arg(std::env::current_exe()?).env(CHILD, format!("{seed} {}", case.name));
    let output = child.current_dir(&folder).output()?;

    let history = String::from_utf8(output.stdout)?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{history}{error}{}; repeat it with UCRPC_SEEDS={seed}", output.status).into());
    }
    Ok(history)
}

/// Runs a case, and ends the process.
fn simulate(case: &Case, seed: u64) -> ! {
    // A dispatcher would catch the panic of a task.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("at {:?}: {panic}", clock::now());
        clock::exit(1);
    }));
    clock::start(seed);

    let mut world = World::new(case.networks[seed as usize % case.networks.len()]);
    println!("{:?}", world.network);
    (case.run)(&mut world);

    world.run_for(SLACK);
    for run in world.log.runs() {
        println!("{run:?}");
        assert!(run.ended.is_some(), "a handler has outlived its call");
    }
    for server in world.nodes.iter().filter_map(|node| node.server.as_ref()) {
        assert_eq!(server.stats().running, 0);
    }
    clock::exit(0)
}
