//! Callers that drop calls, let them expire, or rely on their order.

mod alarms;
mod cancel;
mod handover;
mod order;
mod paused;
mod resting;
mod scene;
mod timeouts;
mod upgrade;

use self::{alarms::*, cancel::*, handover::*, order::*, paused::*, resting::*, timeouts::*, upgrade::*};
use crate::case::{CONCURRENT_TCP, Case, EVERYWHERE, SHM, TCP, TRANSPORTS, UCX, cases};

pub const CASES: &[Case] = cases![
    a_stream_that_is_dropped_while_it_opens_ends_on_the_server: EVERYWHERE,
    byte_streams_that_are_dropped_behind_a_full_queue_end_on_the_server: &[TCP],
    ten_thousand_dropped_calls_are_all_cancelled: EVERYWHERE,
    the_first_call_of_a_connection_is_cancelled: EVERYWHERE,
    a_cancel_waits_until_the_server_says_what_it_is: &[TCP],
    a_call_that_cannot_be_sent_leaves_the_timeouts_on: &[TCP],
    a_timeout_ends_a_stream_whose_messages_wait: &[TCP],
    an_upload_waits_for_a_handler_that_reads_late: EVERYWHERE,
    errors_at_the_limits_of_a_channel_name_the_setting: &[TCP],
    a_slow_server_without_the_handshake_is_named: &[TCP],
    calls_keep_their_order_while_the_channel_connects: &[TCP, UCX],
    calls_keep_their_order_behind_a_full_queue: TRANSPORTS,
    held_calls_take_the_next_connection_in_order_and_without_a_retry: &[TCP],
    requests_that_wait_for_room_keep_their_order_when_their_connection_breaks: &[TCP],
    calls_of_a_lazy_channel_are_sent_before_they_are_polled: &[TCP, SHM],
    a_stream_takes_tcp_before_it_would_time_out: &[SHM],
    a_byte_stream_keeps_its_channel_on_tcp_until_it_closes: &[SHM],
    a_late_call_takes_tcp_together_with_the_stream_before_it: &[SHM],
    a_late_stream_takes_the_faster_connection_if_that_opens_first: &[SHM],
    a_resting_loop_loses_no_call_to_a_restart_on_an_inherited_socket: &[TCP],
    a_resting_loop_loses_no_call_to_the_maximum_age: TRANSPORTS,
    a_cancellation_just_before_the_deadline_counts_as_a_timeout: &[TCP, CONCURRENT_TCP],
    a_frame_that_moves_slowly_is_no_stall: &[TCP],
    returning_from_main_panics_no_handler: &[TCP, CONCURRENT_TCP],
    testing_follows_a_paused_clock: &[TCP],
    testing_still_blocks_and_waits_for_threads_while_the_clock_is_paused: &[TCP],
];
