//! Servers with `concurrent(true)`. A handler that is slow blocks until its case lets it go, so no case depends on time.

mod limits;
mod pool;
mod service;
mod threads;

use self::{limits::*, pool::*, threads::*};
use crate::case::{CONCURRENT, CONCURRENT_SHM, CONCURRENT_TCP, Case, TCP, cases};

pub const CASES: &[Case] = cases![
    blocked_handlers_delay_no_other_call_of_their_connection: CONCURRENT,
    handlers_that_block_after_an_await_delay_no_other_call: &[CONCURRENT_TCP],
    a_method_moves_to_the_pool_and_returns_by_itself: &[CONCURRENT_TCP],
    a_waiting_handler_moves_when_its_method_turns_slow: &[CONCURRENT_TCP],
    a_waiting_handler_returns_when_its_method_turns_quick: &[CONCURRENT_TCP, CONCURRENT_SHM],
    deadlines_and_cancellations_take_effect_while_all_workers_block: CONCURRENT,
    calls_that_no_worker_has_started_may_go_elsewhere: &[CONCURRENT_TCP, CONCURRENT_SHM],
    a_flood_of_one_method_delays_another_only_until_a_worker_is_free: &[CONCURRENT_TCP],
    the_pages_show_a_pool_that_is_stuck: &[CONCURRENT_TCP],
    large_compressed_messages_delay_no_other_call: &[CONCURRENT_TCP, CONCURRENT_SHM],
    a_panic_on_the_pool_fails_only_its_call: &[CONCURRENT_TCP],
    calls_of_all_kinds_end_once_with_the_right_bytes: CONCURRENT,
    calls_wait_for_a_place_that_a_working_handler_has: CONCURRENT,
    a_limited_method_holds_up_no_other: &[CONCURRENT_TCP],
    a_flood_of_calls_without_a_place_meets_backpressure: &[CONCURRENT_TCP, CONCURRENT_SHM],
    compressed_requests_wait_for_memory: &[CONCURRENT_TCP],
    handlers_on_the_pool_use_the_applications_runtime: &[CONCURRENT_TCP],
    the_threads_of_a_pool_end_with_its_server: &[CONCURRENT_TCP],
    a_server_uses_as_many_threads_as_there_are_cores: &[CONCURRENT_TCP, CONCURRENT_SHM],
    one_method_or_one_variable_sets_the_wait_policy: &[TCP],
    default_wait_policies: &[],
];
