//! Default windows that grow on a long link, and a client that lags. The tests look at the bytes that are under way, and never at a rate.

mod credit;
mod lag;
mod scene;
mod streams;

use self::{credit::*, lag::*, streams::*};
use crate::case::{CONCURRENT_TCP, Case, TCP, cases};

pub const CASES: &[Case] = cases![
    growth_fails_no_stream_when_all_readers_stop: &[TCP],
    growth_passes_from_an_idle_stream_to_a_busy_one: &[TCP],
    growth_leaves_a_window_alone_that_either_side_has_set: &[TCP],
    growth_keeps_generated_streams_whole: &[TCP, CONCURRENT_TCP],
    growth_of_credit_passes_from_idle_connections_to_a_busy_one: &[TCP],
    growth_of_credit_takes_nothing_from_the_quota: &[TCP],
    growth_leaves_credit_alone_that_the_receiver_has_set: &[TCP],
    growth_of_a_tunnel_passes_from_idle_connections_to_a_busy_one: &[TCP],
    the_requests_of_a_client_that_lags_wait_in_its_own_queue: &[TCP],
];
