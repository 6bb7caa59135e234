//! Side connections. A proxy holds, cuts and misleads them, so no case depends on how fast a transfer is.

mod buffers;
mod fate;
mod flows;
pub mod life;
pub mod proxy;
pub mod scene;
mod traffic;

use self::{buffers::*, fate::*, flows::*, life::*, traffic::*};
use crate::case::{CONCURRENT, CONCURRENT_SHM, CONCURRENT_TCP, CONCURRENT_UCX, Case, Over, TCP, VERBS, cases};

/// Default dispatchers would share memory on `auto://`. So the scene uses `ucx://` in a guest, and UCX may use only its device.
const RC: Over = Over { environment: &[("UCX_TLS", "rc_verbs,ud_verbs")], ..VERBS };

const FEW_FLOWS: Over = Over { environment: &[("UCRPC_MAX_FLOWS", "6")], ..TCP };

pub const CASES: &[Case] = cases![
    a_client_and_its_side_connection_are_one_peer: &[CONCURRENT_TCP, CONCURRENT_SHM, CONCURRENT_UCX, RC],
    small_calls_pass_large_ones_that_are_stuck: &[CONCURRENT_TCP],
    small_calls_pass_large_ones_that_are_stuck_inside_tls: &[CONCURRENT_TCP],
    small_calls_pass_an_attachment_that_waits_for_its_handler: CONCURRENT,
    only_calls_that_overlap_leave_the_main_connection_of_one_host: &[CONCURRENT_TCP, CONCURRENT_SHM],
    a_first_burst_moves_when_the_side_connection_opens: &[CONCURRENT_TCP],
    a_cancel_follows_its_large_request: &[CONCURRENT_TCP],
    a_cancel_follows_its_request_on_a_side_connection_that_closes: &[CONCURRENT_TCP],
    a_burst_of_large_responses_meets_backpressure_and_no_limit: &[CONCURRENT_TCP, CONCURRENT_SHM],
    only_default_channels_of_concurrent_servers_open_one: &[CONCURRENT_TCP],
    a_refused_side_connection_costs_only_the_gain: &[CONCURRENT_TCP],
    handlers_that_wait_for_the_buffers_of_sent_responses_go_on: &[CONCURRENT_TCP],
    a_sequential_caller_finds_its_last_buffer_free: &[CONCURRENT_TCP],
    the_buffer_of_a_message_returns_when_the_socket_has_it: &[CONCURRENT_TCP],
    a_large_call_is_sent_while_uploads_keep_the_send_queue_full: &[TCP],
    a_cut_fails_calls_only_if_a_message_was_under_way: &[CONCURRENT_TCP],
    after_a_break_a_repeatable_call_succeeds_and_the_channel_pauses_its_side_connections: &[CONCURRENT_TCP],
    a_socket_that_stalls_inside_a_proxy_costs_only_the_calls_on_it: &[CONCURRENT_TCP],
    a_loader_goes_on_after_its_responses_have_stalled: &[CONCURRENT_TCP],
    a_stream_that_times_out_on_a_stalled_socket_lets_the_next_one_pass: &[CONCURRENT_TCP],
    a_lost_keepalive_of_an_idle_side_connection_fails_no_call: &[CONCURRENT_TCP],
    a_graceful_stop_answers_a_request_that_is_arriving: &[TCP],
    an_idle_side_connection_closes_and_its_stream_goes_on: &[CONCURRENT_SHM],
    the_main_connection_is_not_silent_while_its_side_connection_is_used: &[CONCURRENT_TCP],
    an_unused_side_connection_is_not_silent_and_still_closes: &[CONCURRENT_TCP],
    side_connections_leave_scarce_descriptors_to_main_ones: &[CONCURRENT_TCP, CONCURRENT_SHM],
    a_dropped_channel_delivers_the_end_of_its_stream: &[CONCURRENT_TCP],
    without_locked_memory_for_it_no_side_connection_opens: &[RC],
    the_frame_that_is_due_passes_a_small_quota_and_a_stopped_reader: &[TCP],
    a_stream_whose_flows_break_while_frames_wait_for_their_turn_fails_without_a_gap: &[TCP],
    the_calls_of_an_ordered_server_take_no_flow: &[TCP],
    no_call_passes_a_byte_stream_of_an_ordered_server: &[TCP],
    a_stream_that_waits_for_the_network_tries_more_flows: &[TCP],
    flows_open_behind_a_load_balancer: &[TCP],
    a_refused_connection_gives_half_of_the_flows_back: &[TCP],
    flows_keep_no_client_out_and_close_when_nobody_wants_them: &[TCP],
    a_variable_limits_the_flows_of_a_process: &[FEW_FLOWS],
    busy_side_connections_get_more_threads: &[],
];
