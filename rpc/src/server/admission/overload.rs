//! Decides which calls an overloaded server refuses, for every protocol, and wherever their handlers run.
//!
//! **The rule.** A set of threads, an [`Executor`], is overloaded once a call has missed its deadline while they were at least half
//! busy, and while more work was waiting than fits into that call's timeout. Until then it refuses nothing, so a burst that fits its
//! timeouts loses no call. While it is overloaded, it refuses a new call that would wait for about half of its timeout, and drops a
//! handler that has most of its work to do and cannot finish in time. The overload ends after a whole timeout in which it has refused
//! no call, or has been less than half busy.
//!
//! Without that, an overloaded server would answer each call just too late. With it, the threads stay busy with calls that can
//! succeed, and a caller that is refused still has the time to try another server.
//!
//! Calls wait in two places. A protocol knows how long a request has waited in its connection. The calls that were admitted and
//! have not ended are the backlog: each has a [`Booking`], and is expected to need as much time in polls as others of its class.
//! Measuring how long they wait would not do. That is known only when too many have been admitted, and a busy tokio runtime delays
//! even the wake-ups.

mod backlog;
mod booking;
pub(in crate::server) mod clock;
mod executor;

pub(in crate::server) use self::backlog::MethodKey;
pub(in crate::server) use self::booking::Booking;
pub(in crate::server) use self::executor::Executor;

pub(in crate::server) const OVERLOADED: &str =
    "the server is overloaded, so send less, add servers or raise the call's timeout";
