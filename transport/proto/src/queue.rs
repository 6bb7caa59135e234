//! The lock-free queues between handles and dispatchers, and the way in which a dispatcher falls asleep without missing
//! a wake-up.
//!
//! - [`bounded`]: the queue of a connection, limited in messages and bytes.
//! - [`ready_ring`] and [`Announce`]: the connections that have something in their queues.
//! - [`WakeState`]: whether the dispatcher must be woken.
//!
//! An example with all of them, in which the dispatcher owns the connection `conn`:
//!
//! ```
//! # use ucrpc_proto::__private::queue::*;
//! # let write_event_fd = || {};
//! # let (ring, mut ready) = ready_ring();
//! # let wake = WakeState::new();
//! # let (sender, mut receiver) = bounded(Limits { messages: 8, bytes: 1024 });
//! # let announce = Announce::new();
//! // A producer, on any thread: push, announce, notify, in this order.
//! sender.push("frame", 5)?;
//! if announce.announce() && ring.push("conn") && wake.notify() {
//!     write_event_fd();
//! }
//!
//! // The dispatcher: token, begin_drain, drain, in this order.
//! while let Some(conn) = ready.pop() {
//!     announce.begin_drain();
//!     while let Some(frame) = receiver.pop() {
//!         assert_eq!((conn, frame), ("conn", "frame"));
//!     }
//! }
//! wake.begin_arming();
//! if !ready.is_empty() {
//!     wake.wake_up();
//! } else if wake.commit_sleep() {
//!     // epoll_wait
//!     wake.wake_up();
//! }
//! # Ok::<(), PushError<&str>>(())
//! ```

mod departures;
mod exit;
mod fork;
pub mod handover;
mod list;
pub mod mailbox;
mod mpsc;
pub mod primitive;
mod ring;
mod wake;

pub use departures::Departures;
pub use exit::at_exit;
pub use fork::Process;
pub use mpsc::{Limits, PushError, Receiver, Sender, bounded, elastic};
pub use ring::{Announce, ReadyRing, RingReceiver, RingSender, ready_ring};
pub use wake::WakeState;

#[cfg(test)]
mod models;
#[cfg(all(test, not(loom)))]
mod tests;
