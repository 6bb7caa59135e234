//! Gives each connection over RC its own share of a UCX worker.
//!
//! RC completes a send only when the peer's card has taken it. So a peer that is paused or unplugged keeps all that its queue pairs
//! have posted: completions and send buffers, which belong to the whole worker. Therefore the queue pairs are short, a worker takes
//! only so many connections that all of them may be full at once, and each connection reserves the locked memory for that.
//!
//! Counting our own sends instead would miss UCX's fragments and acknowledgements. Only the length of a queue pair bounds all that UCX
//! posts. A smaller flow-control window or a longer completion queue only moves the limit, and finite retries would lose a paused peer.
//!
//! A connection that cannot use TCP gets a share even if none is left, which *overbooks* its worker. Silent peers can then hold up
//! that worker's other connections. Its buffers stay bounded, because each one in use takes a completion.

use std::sync::Arc;

#[cfg(test)]
mod tests;

/// The sends of a queue pair, from each limit on locked memory on. 128 full sends cover a round trip of 20 us at 400 Gb/s.
const SENDS: [(u64, u64); 3] = [(4 << 30, 128), (1 << 30, 64), (256 << 20, 32)];
const FEWEST_SENDS: u64 = 16;

/// Queue pairs are shortened until a worker takes so many connections.
const FEWEST_CONNECTIONS: u64 = 16;

/// `rc_mlx5` counts blocks of 64 bytes instead of sends. A send has up to four, and needs only one of them to be free.
const EXTRA_BLOCKS: u64 = 3;

/// UCX keeps two completions, and closing an endpoint needs a third.
const RESERVED_COMPLETIONS: u64 = 3;

/// A worker's buffers of one kind on one port.
#[derive(Debug, Clone, Copy)]
pub struct Buffers {
    /// How many of them the worker's own reservation covers.
    pub included: u64,
    /// UCX adds so many at a time, which take so many bytes, and never frees them.
    pub chunk: u64,
    pub chunk_bytes: u64,
}

impl Buffers {
    /// The bytes by which the pool grows when so many buffers are in use.
    fn growth(self, in_use: u64) -> u64 {
        in_use.saturating_sub(self.included).div_ceil(self.chunk) * self.chunk_bytes
    }
}

/// What the lengths of the send queues depend on.
#[derive(Debug, Clone, Copy)]
pub struct Resources {
    /// The bytes that the process may lock for each port of a worker, if they are limited.
    pub locked: Option<u64>,
    /// How many dispatchers may need a worker.
    pub dispatchers: u64,
    /// The longest completion queue to ask of the cards.
    pub completions: u64,
    /// The most queue pairs of a connection on one port.
    pub pairs: u64,
    pub buffers: Buffers,
}

/// The lengths of a queue pair, and of the completion queue that all pairs of a worker share on each port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lengths {
    pub sends: u64,
    pub completions: u64,
}

impl Lengths {
    pub fn choose(Resources { locked, dispatchers, completions, pairs, buffers }: Resources) -> Self {
        let locked = locked.unwrap_or(u64::MAX);
        let sends = SENDS.iter().find(|(from, _)| locked >= *from).map_or(FEWEST_SENDS, |(_, sends)| *sends);

        // UCX loops for ever if it cannot pin a buffer. So even if each dispatcher overbooks a worker, all of those together must
        // grow by no more than a quarter of the limit.
        let chunks = locked / 4 / dispatchers.max(1) / buffers.chunk_bytes;
        let mut lengths = Self { sends, completions: completions.min(buffers.included + chunks * buffers.chunk) };

        while lengths.sends > FEWEST_SENDS && lengths.connections(pairs) < FEWEST_CONNECTIONS {
            lengths.sends /= 2;
        }
        lengths
    }

    /// How many connections of a worker may be full at once.
    fn connections(self, pairs: u64) -> u64 {
        (self.completions.saturating_sub(RESERVED_COMPLETIONS) / (pairs * (self.sends + EXTRA_BLOCKS))).max(1)
    }
}

/// What connections take of a worker.
#[derive(Debug, Clone, Copy)]
pub struct Costs {
    /// `None` if the user has sized the send queues. Connections then share them without a guarantee, and pay for no send buffers.
    pub lengths: Option<Lengths>,
    pub pairs: u64,
    /// The bytes that a ring pins for each of the `pairs`, on all ports together.
    pub ring: u64,
    pub buffers: Buffers,
    /// The receive buffers, if the context has direct reads. Each connection then keeps one with its peer's anchor.
    pub anchors: Option<Buffers>,
    /// How often the buffers count: once for each port, and for each time that its device pins memory.
    pub copies: u64,
}

impl Costs {
    /// The most bytes that so many connections add to their worker. Only one queue pair of each carries messages, which need buffers.
    fn of(&self, connections: u64) -> u64 {
        let buffers = self.lengths.map_or(0, |lengths| lengths.completions.min(connections * lengths.sends));
        let anchors = self.anchors.map_or(0, |anchors| anchors.growth(connections));
        (self.buffers.growth(buffers) + anchors) * self.copies + connections * self.pairs * self.ring
    }

    /// How many reads a connection may have in progress. The other half of its queue pair is left to messages.
    pub fn reads(&self) -> Option<u32> {
        self.lengths.map(|lengths| (lengths.sends / 2) as u32)
    }
}

/// A connection's place in an [`Account`], from its handshake until its queue pairs are empty. Dropping it frees the place.
#[derive(Debug)]
pub struct Share(#[expect(dead_code, reason = "the account counts the references")] Arc<()>);

/// The shares of one worker.
#[derive(Debug)]
pub struct Account {
    costs: Costs,
    shares: Arc<()>,
    /// The bytes that are reserved. UCX's pools never shrink, so neither does this.
    reserved: u64,
}

impl Account {
    pub fn new(costs: Costs) -> Self {
        Self { costs, shares: Arc::default(), reserved: 0 }
    }

    pub fn in_use(&self) -> u64 {
        Arc::strong_count(&self.shares) as u64 - 1
    }

    /// Returns true if another share would overbook the worker's completions.
    pub fn is_full(&self) -> bool {
        self.costs.lengths.is_some_and(|lengths| self.in_use() >= lengths.connections(self.costs.pairs))
    }

    /// The bytes of locked memory to reserve before the next [`book`](Self::book).
    pub fn due(&self) -> u64 {
        self.costs.of(self.in_use() + 1).saturating_sub(self.reserved)
    }

    pub fn on_reserved(&mut self, bytes: u64) {
        self.reserved += bytes;
    }

    pub fn reserved(&self) -> u64 {
        self.reserved
    }

    pub fn book(&self) -> Share {
        Share(self.shares.clone())
    }
}
