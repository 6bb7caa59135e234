//! Servers under bursts, slow readers and restarts.

mod expiry;
mod limits;
mod methods;
mod overload;
mod runtime;
mod spans;
mod stopping;
mod streams;
mod waiting;

use std::time::Duration;

use ucrpc::{Channel, Server, ServerBuilder};

use self::{expiry::*, limits::*, methods::*, overload::*, runtime::*, spans::*, stopping::*, streams::*, waiting::*};
use crate::case::{
    CONCURRENT_TCP, Case, EVERYWHERE, Over, SERVERS, SHM, TCP, TRANSPORTS, UCX, cases, echo_client::EchoClient,
    echo_server,
};

pub const CASES: &[Case] = cases![
    a_burst_that_fits_its_timeouts_loses_nothing: &[TCP],
    a_burst_that_fits_loses_nothing_after_one_that_did_not: &[TCP],
    handlers_that_only_wait_are_not_refused: &[TCP],
    overload_is_seen_with_many_connections_and_small_windows: &[TCP, SHM],
    overload_is_seen_wherever_handlers_work: &[TCP],
    calls_whose_handlers_wait_for_each_other_queue_outside_of_them: &[TCP],
    overload_is_seen_over_http_and_when_callers_give_up: &[TCP],
    a_burst_loses_nothing_because_its_caller_drops_a_part: &[TCP],
    a_thousand_large_responses_wait_for_their_reader: EVERYWHERE,
    large_responses_of_handlers_that_work_wait_for_their_reader: &[TCP, UCX, CONCURRENT_TCP],
    responses_of_other_protocols_wait_for_their_reader: &[TCP],
    a_client_that_never_reads_is_bounded_and_does_not_prevent_a_shutdown: SERVERS,
    a_stopped_client_holds_only_the_responses_that_it_still_awaits: EVERYWHERE,
    limits_of_running_calls_and_streams_name_their_setting: SERVERS,
    each_declared_name_is_looked_up_once_among_any_others: &[TCP],
    a_connection_remembers_only_a_few_aliases: &[TCP],
    empty_messages_wait_for_their_reader: &[TCP],
    work_on_each_message_lets_other_calls_pass: &[TCP],
    a_timeout_around_a_reading_loop_fires: &[TCP],
    streams_that_are_read_one_after_the_other_all_arrive: &[TCP, SHM],
    streams_that_are_read_slowly_may_exceed_the_quota: &[TCP, SHM],
    writers_wait_while_unread_streams_fill_the_quota: &[TCP, SHM],
    finished_streams_of_many_connections_are_kept_and_further_writers_wait: &[TCP],
    a_tunnels_server_limits_an_ordinary_client_that_ignores_its_credit: &[TCP],
    a_graceful_stop_loses_no_call_that_has_arrived: EVERYWHERE,
    a_dropped_server_frees_its_addresses_at_once: &[TCP, SHM],
    a_stopped_server_drops_its_services: TRANSPORTS,
    the_longest_durations_mean_no_limit: &[TCP, SHM, CONCURRENT_TCP],
    at_info_only_traced_calls_have_a_span: &[TCP],
    at_debug_all_calls_have_a_span: &[TCP],
    tasks_of_waiting_handlers_are_reused_and_end_when_idle: &[TCP],
    a_reused_task_keeps_the_deadline_of_each_call: SERVERS,
    a_cancellation_ends_only_its_own_call: SERVERS,
    a_handler_on_the_runtime_shares_a_thread_with_the_task_it_awaits: TRANSPORTS,
    a_server_on_the_runtime_answers_calls_of_all_kinds: TRANSPORTS,
    a_server_on_the_runtime_shuts_down_and_leaves_no_thread: TRANSPORTS,
    a_server_stops_with_its_runtime: TRANSPORTS,
    a_blocked_runtime_delays_only_handlers_that_wait: TRANSPORTS,
    local_tasks_and_other_protocols_stay_off_the_runtime: &[TCP],
    one_connection_leaves_the_other_workers_of_the_runtime_free: &[TCP, SHM],
    a_server_runs_in_only_one_place: &[TCP],
];

/// A timeout that even a very busy machine does not reach.
pub const LONG: Duration = Duration::from_secs(100);

pub fn serve(over: &Over, server: ServerBuilder, service: impl echo_server::Echo) -> Server {
    (over.server)(server).service(echo_server::EchoServer::new(service)).listen(over.listen).start().unwrap()
}

pub async fn connect(server: &Server) -> EchoClient {
    EchoClient::new(Channel::builder(server.address()).timeout(LONG).connect().await.unwrap())
}

/// Stands for work on the CPU.
fn work(ms: u32) {
    std::thread::sleep(Duration::from_millis(ms.into()));
}
