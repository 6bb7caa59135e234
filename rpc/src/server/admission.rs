//! Decides whether a call starts now, waits, or is refused. Every reason for a refusal is here, except bad credentials.
//!
//! `limits` has the permits for the number and the bytes of running calls, and `decoded` adds what a request takes once it is decoded.
//! `overload` refuses calls that would wait too long. A call of a concurrent server may be `queued` until it has a permit, and until a
//! worker has run `decompress` on it. Two modules pause handlers whose output piles up: `unread` for responses that the client has not
//! read, and `result_backlog` for those that the dispatcher has not taken from the workers.

pub(super) mod decoded;
pub(super) mod decompress;
pub(super) mod limits;
pub(super) mod overload;
pub(super) mod queued;
pub(super) mod result_backlog;
pub(super) mod unread;
