//! What a protocol needs to spread its frames over several TCP connections.

use std::{
    sync::{Weak, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use crate::{Listener, Sender, os::TcpInfo};
pub use ucrpc_proto::__private::flows::{BACKLOG, Growth, MAX_FLOWS, Pause, Places, Sample, SeqRange, sides};

/// How far the bytes of a connection have come.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    /// The bytes that the peer's host has acknowledged. If the kernel does not say, they are those that have left the send queue.
    pub delivered: u64,
    /// The bytes in the send queue and in the kernel.
    pub backlog: u64,
    /// The shortest round trip, or zero.
    pub round_trip: Duration,
    /// No data has arrived for at least this long.
    pub silence: Duration,
}

/// Asks the kernel about a connection over TCP.
pub fn progress(sender: &Sender) -> Progress {
    let shared = sender.shared();
    let Some(socket) = shared.tcp.get().and_then(Weak::upgrade) else { return Progress::default() };
    let info = TcpInfo::of(&*socket);
    Progress {
        delivered: info.bytes_acked().unwrap_or_else(|| shared.counters.bytes_sent.get()),
        backlog: shared.queued().1 + info.bytes_held(),
        round_trip: info.min_rtt(),
        silence: info.since_data(),
    }
}

/// Ready when the send queue is empty, or the connection has ended.
pub fn poll_empty(sender: &Sender, cx: &Context<'_>) -> Poll<()> {
    // Only an empty queue has room for a frame of any length.
    sender.poll_room(cx, u64::MAX).map(drop)
}

/// Lets a listener take side connections on its own dispatchers.
pub fn keep_sides(listener: &Listener) {
    listener.keep_sides();
}

/// Returns true if such a listener has accepted this connection as a side connection.
pub fn is_marked(sender: &Sender) -> bool {
    sender.shared().is_marked.load(Relaxed)
}
