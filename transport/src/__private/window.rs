//! The policy by which default windows grow, and what it needs to know about a connection.

use crate::Sender;
pub use crate::proto::window::{Account, Distance, Note, REVIEW_INTERVAL, Reader, Reserve, Writer};

/// `None` unless the connection runs over TCP.
pub fn distance(sender: &Sender) -> Option<Distance> {
    sender.shared().info.get()?.distance()
}

/// The bytes that wait to be sent, here and in the kernel. This takes a system call.
pub fn unsent(sender: &Sender) -> u64 {
    let shared = sender.shared();
    shared.queued().1 + shared.direct.get().map_or(0, |direct| direct.unsent())
}
