//! For how long a thread spins instead of sleeping or releasing the GIL.

use std::time::Duration;

use pyo3::PyResult;
use ucrpc::WaitPolicy;

use crate::errors::invalid;

/// Longer than a round trip on one host in which the peer sleeps, and then takes a turn of asyncio. With Rust's shorter spin, two
/// processes that have both fallen asleep rarely find that spinning pays.
pub(crate) const SPIN: Duration = Duration::from_micros(150);

/// The policy of channels, and of servers that run on one of Python's threads.
pub(crate) fn wait_policy() -> PyResult<WaitPolicy> {
    match std::env::var("UCRPC_WAIT").as_deref() {
        Ok("adaptive" | "") | Err(_) => Ok(WaitPolicy::Adaptive { spin: SPIN }),
        Ok("busy") => Ok(WaitPolicy::Busy),
        Ok("event") => Ok(WaitPolicy::Event),
        Ok(other) => Err(invalid(format!("UCRPC_WAIT is {other}: use adaptive, busy or event"))),
    }
}
