//! Compares ucrpc-tonic with tonic, and mixes the two. In this package, the name `tonic` means ucrpc-tonic, as it does for users.
//!
//! Variables choose the transport, so each case has its own process. Under `cargo xtask card`, the cases run over verbs.

#[macro_use]
mod bed;
mod checks;
mod conversations;
mod demand;
mod mixing;
mod parity;
mod puppet;
mod runtimes;
mod sockets;
mod windows;

use std::process::ExitCode;
use std::time::Duration;

use bed::Build;
use futures::future::LocalBoxFuture;
use testkit::{backends::on_card, child};

const PATIENCE: Duration = Duration::from_secs(200);

/// A name and its variables. `CARRIER` is what handlers must see.
type Backend = (&'static str, &'static [(&'static str, &'static str)]);

const SHM: Backend = ("auto", &[("CARRIER", "shared memory")]);
const TCP: Backend = ("only-tcp", &[("CARRIER", "tcp"), ("UCRPC_TRANSPORT", "tcp")]);
const CARD: Backend = ("card", &[("CARRIER", "ucx (rc_verbs/sim0"), ("UCRPC_TRANSPORT", "ucx"), ("UCX_TLS", "rc")]);
/// TCP after the handshake of `auto://`, as between two hosts without RDMA. It needs a server in another process.
const REMOTE: Backend = ("remote", &[("CARRIER", "tcp")]);
const OFF: Backend = ("off", &[("UCRPC_TUNNEL", "off")]);
const DEMAND: Backend = ("demand", &[("CARRIER", "shared memory"), ("UCRPC_REQUIRE", "rdma")]);
const ALL: &[Backend] = &[SHM, TCP, CARD];
const APART: &[Backend] = &[SHM, TCP, CARD, REMOTE];

struct Case {
    name: &'static str,
    backends: &'static [Backend],
    run: fn() -> LocalBoxFuture<'static, ()>,
}

macro_rules! case {
    (parity::$name:ident, $backends:expr) => {
        case!(both parity::$name, $backends)
    };
    (both $module:ident::$name:ident, $backends:expr) => {
        Case { name: stringify!($name), backends: $backends, run: || Box::pin(with_both($module::$name)) }
    };
    ($module:ident::$name:ident, $backends:expr) => {
        Case { name: stringify!($name), backends: $backends, run: || Box::pin($module::$name()) }
    };
}

const CASES: &[Case] = &[
    case!(conversations::both_ends_see_what_they_see_with_tonic, ALL),
    case!(parity::no_limit_of_ucrpc_applies, ALL),
    case!(parity::a_handler_is_a_task_of_tokio, ALL),
    case!(parity::a_call_needs_no_runtime, &[SHM]),
    case!(parity::handlers_see_the_addresses_of_tcp, ALL),
    case!(parity::timeouts_end_with_the_head, ALL),
    case!(parity::calls_wait_at_each_limit, &[SHM]),
    case!(parity::headers_have_a_limit, ALL),
    case!(parity::calls_pass_the_layers_and_the_trace, &[SHM]),
    case!(parity::a_request_that_cannot_be_encoded_fails_both_ends, ALL),
    case!(parity::a_stream_outlives_its_channel_and_delays_a_stop, ALL),
    case!(parity::a_dropped_server_completes_its_calls_and_frees_its_service, &[SHM]),
    case!(parity::a_handle_cancels_an_upload, &[SHM]),
    case!(parity::a_layer_that_cannot_get_ready_resets_its_calls, &[SHM]),
    case!(parity::a_killed_server_breaks_its_calls, APART),
    case!(parity::a_keepalive_gives_a_paused_server_up, &[SHM, CARD, REMOTE]),
    case!(parity::a_connection_ends_at_its_age, &[SHM]),
    case!(both windows::a_writer_fills_the_window_of_its_reader, ALL),
    case!(both windows::short_messages_fill_the_default_window, &[SHM]),
    case!(windows::writers_wait_at_the_limit_while_calls_go_on, ALL),
    case!(windows::a_wide_stream_leaves_room_for_the_others, &[SHM]),
    case!(windows::requests_that_wait_for_a_limit_stay_with_the_client, &[TCP]),
    case!(windows::each_running_handler_gets_its_request, ALL),
    case!(windows::a_writer_without_credit_loses_its_stream, &[SHM]),
    case!(windows::a_paused_client_gets_all_its_responses, &[TCP]),
    case!(both runtimes::a_keepalive_gives_a_stuck_server_up, &[SHM, CARD]),
    case!(both runtimes::a_keepalive_spares_a_server_that_has_just_answered, &[SHM]),
    case!(both runtimes::a_keepalive_gives_a_stuck_client_up, &[SHM, CARD]),
    case!(runtimes::a_keepalive_spares_a_peer_that_has_not_agreed_to_it, &[SHM]),
    case!(both runtimes::a_runtime_needs_no_timers, &[SHM]),
    case!(both runtimes::a_paused_clock_means_grpc, &[SHM]),
    case!(sockets::axum_shares_its_port, ALL),
    case!(sockets::a_loop_around_hyper_shares_its_port, &[SHM]),
    case!(sockets::every_socket_comes_from_the_connector, ALL),
    case!(sockets::live_clients_from_one_port_have_different_addresses, &[SHM]),
    case!(sockets::a_tunnel_keeps_no_connection_for_grpc, &[TCP]),
    case!(sockets::a_timeout_includes_the_wait_for_the_tunnel, &[SHM]),
    case!(mixing::upgrades_and_rollbacks_fail_no_call, APART),
    case!(mixing::a_rollback_after_a_kill_fails_no_call, APART),
    case!(mixing::busy_callers_run_each_call_once, ALL),
    case!(mixing::a_cut_tunnel_repeats_no_call_and_completes_no_stream, &[TCP]),
    case!(mixing::a_cancelled_upload_is_an_error, ALL),
    case!(mixing::a_proxy_for_http2_gets_few_probes, &[SHM]),
    case!(mixing::a_silent_proxy_does_not_hold_the_calls, &[SHM]),
    case!(mixing::the_first_call_waits_for_a_slow_handshake, &[SHM]),
    case!(mixing::a_waiting_upload_counts_against_the_servers_limits, &[SHM]),
    case!(mixing::some_options_keep_grpc_and_say_so, &[TCP]),
    case!(mixing::the_variable_switches_both_sides_off, &[OFF]),
    case!(mixing::a_router_of_axum_serves_http1_too, &[SHM]),
    case!(mixing::the_first_call_after_a_restart_has_the_fastest_transport, &[SHM, TCP]),
    case!(mixing::a_cluster_calls_servers_of_ucrpc, &[SHM]),
    case!(demand::calls_fail_with_the_reason_until_a_server_has_a_fast_tunnel, &[DEMAND]),
    case!(demand::only_the_setting_fails_a_channel_that_can_have_no_tunnel, &[DEMAND]),
    case!(checks::the_tls_of_tonic_allows_no_tunnel, &[SHM]),
    case!(checks::our_tls_guards_both_paths, ALL),
    case!(checks::nothing_goes_without_the_tls_that_was_set, &[SHM]),
    case!(checks::wrappers_and_filters_see_every_client, &[SHM]),
    case!(checks::a_bad_piece_fails_only_its_call, &[SHM]),
];

/// The variables mean nothing to tonic itself, so it runs with one backend only.
async fn with_both(case: impl AsyncFn(Build)) {
    if Build::New.carrier() == "shared memory" {
        case(Build::Old).await;
        println!("tonic itself has passed");
    }
    case(Build::New).await;
}

fn trials() -> Vec<libtest_mimic::Trial> {
    let mut trials = Vec::new();
    for case in CASES {
        for (backend, variables) in case.backends.iter().filter(|backend| (**backend == CARD) == on_card()) {
            trials.push(child::trial(format!("{backend}/{}", case.name), variables));
        }
    }
    trials
}

fn run(backend: &str, name: &str) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    if backend == "server" {
        return runtime.block_on(bed::run_server(name));
    }
    runtime.block_on((CASES.iter().find(|case| case.name == name).expect("a case").run)());
}

fn main() -> ExitCode {
    child::main(trials, run, PATIENCE)
}
