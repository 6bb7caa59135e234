//! The driver runs a dispatcher. It connects sockets, UCX, the protocol and the queues; it is the only module that
//! knows all of them.
//!
//! Everything here belongs to one thread at a time. The application's handles reach it through lock-free queues and the waker, or
//! directly through [`current::send_at_once`] if they are used on that thread.
//!
//! A small frame arrives through `tcp/reader.rs` or `shm/channel.rs`, its `link`, `shared/inbox.rs` and `tasks`. One leaves through `current`
//! on the dispatcher's thread, and otherwise through `shared/send.rs`. `close` decides when a connection is removed.
//!
//! `borrow` and `lend` take the steps with which a waiting caller borrows the loop, and `lend/hosted.rs` runs it in a task of the application.
//! Only `tokio` knows how tokio schedules. `sleep` decides when the thread spins, and `cores` does so next to other dispatchers. Their policies
//! are in `polling/` of `ucrpc-proto`.

mod accept;
mod backoff;
pub(crate) mod borrow;
mod close;
mod conn;
mod core;
mod cores;
pub(crate) mod current;
pub(crate) mod curve;
pub(crate) mod dial;
mod drain;
pub(crate) mod embed;
mod events;
mod evict;
mod exit;
mod fallback;
pub(crate) mod host;
#[allow(unsafe_code, reason = "the loop changes threads")]
mod lend;
mod listening;
pub(crate) mod overdue;
mod rings;
pub(crate) mod run;
mod sleep;
pub(crate) mod tasks;
pub(crate) mod tokio;
mod workers;

pub(crate) use ucrpc_proto::__private::idle;
use ucrpc_proto::__private::{spin, wait};
