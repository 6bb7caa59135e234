//! Chainable setters for all options, in one place, so that they have one style.

use std::time::Duration;

use crate::client::{Backoff, BudgetConfig, RetryOn, RetryPolicy};
use crate::streaming::StreamConfig;
use crate::wire::Limits;

ucrpc_transport::__setters! {
    RetryPolicy { max_attempts: u32, on: RetryOn, backoff: Backoff, }
    Backoff { first: Duration, max: Duration, jitter: f64, }
    BudgetConfig { per_call: f64, burst: u32, }
    StreamConfig {
        feedback_step: u64,
        max_message: usize,
        max_unconsumed: u64,
        max_segment: usize,
    }
    Limits { max_body_size: u32, max_meta_size: u32, max_user_fields: usize, max_extra_streams: usize, }
}
