//! Servers with `concurrent(true)`. A handler that is slow blocks until its case lets it go, so no case depends on time.

mod limits;
mod pool;
mod service;
mod stuck;
mod threads;

use self::{limits::*, pool::*, stuck::*, threads::*};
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
    the_pool_grows_for_handlers_that_wait_for_another_call: &[CONCURRENT_TCP],
    a_full_pool_has_threads_for_other_methods_and_resumed_handlers: &[CONCURRENT_TCP],
    a_method_that_is_declared_blocking_never_runs_in_place: &[CONCURRENT_TCP],
    the_pool_does_not_grow_for_handlers_that_compute: &[CONCURRENT_TCP],
    a_graceful_stop_waits_for_a_handler_whose_caller_has_gone: &[CONCURRENT_TCP],
    a_stuck_dispatcher_does_not_prevent_a_shutdown: &[CONCURRENT_TCP],
    a_method_that_has_used_a_blocking_function_stays_on_the_pool: &[CONCURRENT_TCP],
    a_call_that_a_worker_found_expired_frees_its_place_while_all_workers_block: &[CONCURRENT_TCP],
    a_flood_of_a_limited_method_gets_no_other_refused: &[CONCURRENT_TCP],
    calls_wait_for_a_place_that_a_working_handler_has: CONCURRENT,
    a_large_request_that_waits_for_memory_holds_up_no_call_that_fits: &[CONCURRENT_TCP],
    a_limited_method_holds_up_no_other: &[CONCURRENT_TCP],
    a_flood_of_calls_without_a_place_meets_backpressure: &[CONCURRENT_TCP, CONCURRENT_SHM],
    compressed_requests_wait_for_memory: &[CONCURRENT_TCP],
    handlers_on_the_pool_use_the_applications_runtime: &[CONCURRENT_TCP],
    the_threads_of_a_pool_end_with_its_server: &[CONCURRENT_TCP],
    a_server_uses_as_many_threads_as_there_are_cores: &[CONCURRENT_TCP, CONCURRENT_SHM],
    one_method_or_one_variable_sets_the_wait_policy: &[TCP],
    default_wait_policies: &[],
];
