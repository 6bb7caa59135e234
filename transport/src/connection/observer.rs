//! A look at a connection from outside, for monitoring.

use std::{
    fmt,
    sync::{Arc, Weak},
};

use crate::{
    connection::Sender,
    shared::{
        connection::{Phase, Shared},
        info::{ConnectionInfo, Stall},
    },
    stats::ConnectionStats,
};

/// Looks at a connection without keeping it open: see [`Sender::observer`].
#[derive(Clone)]
pub struct Observer {
    shared: Arc<Shared>,
}

impl Sender {
    /// Makes an observer for monitoring.
    pub fn observer(&self) -> Observer {
        Observer { shared: self.shared().clone() }
    }
}

impl Observer {
    /// Tells connections apart. No other one has this number while an observer of this one exists.
    pub fn id(&self) -> usize {
        Arc::as_ptr(&self.shared).addr()
    }

    /// Does the same as [`Sender::info`].
    pub fn info(&self) -> Option<&ConnectionInfo> {
        self.shared.info.get()
    }

    /// What is under way while the connection opens, for the text of a timeout: `waiting for the name server`.
    pub fn opening_step(&self) -> Option<&'static str> {
        (self.shared.phase() < Phase::Open).then(|| *self.shared.step.lock())
    }

    /// Does the same as [`Sender::stats`]. For a client of a concurrent server, frames and bytes include those of its side
    /// connections.
    pub fn stats(&self) -> ConnectionStats {
        self.shared.side_traffic.add_to(self.shared.counters.snapshot())
    }

    /// Does the same as [`Sender::stalled`].
    pub fn stalled(&self) -> Option<Stall> {
        self.shared.stall()
    }

    /// Does the same as [`Sender::queued`].
    pub fn queued(&self) -> (usize, u64) {
        self.shared.queued()
    }
}

/// The bytes of the frames that wait in this process because a peer is silent.
#[derive(Debug, Clone, Copy)]
pub struct HeldBytes {
    /// Those to the peer.
    pub outgoing: u64,
    /// Those from it. They are known only over RDMA.
    pub incoming: Option<u64>,
}

impl HeldBytes {
    /// `None` unless the peer has been silent beyond the keepalive's deadline.
    pub fn of(connection: &Observer) -> Option<Self> {
        connection.shared.peer.is_paused().then(|| Self {
            outgoing: Self::outgoing(connection),
            incoming: connection.shared.card_reads.get().map(|reads| reads.incoming()),
        })
    }

    /// The bytes for any peer that are queued, or that its card has yet to read, with those of side connections.
    pub fn outgoing(Observer { shared }: &Observer) -> u64 {
        let of = |shared: &Shared| shared.queued().1 + shared.card_reads.get().map_or(0, |reads| reads.bytes());
        let sides = shared.sides.lock().clone();
        of(shared) + sides.iter().filter_map(Weak::upgrade).map(|side| of(&side)).sum::<u64>()
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").field("info", &self.info()).finish_non_exhaustive()
    }
}
