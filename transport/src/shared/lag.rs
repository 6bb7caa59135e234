//! Keeps a client that lags behind with reading from writing more than it reads.
//!
//! Otherwise its calls in flight pile up in the server, as responses that leave the processor's caches before the kernel copies them.
//! As requests in the client's queue they cost nothing. A client *lags* while its reads use up the budget of their turn.
//!
//! Only large frames wait, and those behind them. Each read that lags lets as many bytes go, so a peer that never pauses cannot stop them.

/// The count of sent bytes from which large frames wait, or `None` if the connection does not lag.
#[derive(Default)]
pub(crate) struct Lag(Option<u64>);

impl Lag {
    /// Notes a read of `bytes` that has left more in the socket. `sent` is the connection's count of sent bytes.
    pub(crate) fn on_partial_read(&mut self, bytes: u64, sent: u64) {
        // An allowance that nobody has used does not add up, but a frame that has exceeded it must be paid for.
        self.0 = Some(self.0.map_or(sent, |limit| limit.min(sent)) + bytes);
    }

    /// Notes that the connection has nothing more to read, or cannot go on reading.
    pub(crate) fn end(&mut self) {
        self.0 = None;
    }

    #[inline]
    pub(crate) fn holds_large_frames(&self, sent: u64) -> bool {
        self.0.is_some_and(|limit| sent >= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::Lag;

    #[test]
    fn a_connection_that_lags_for_ever_writes_as_much_as_it_reads() {
        const READ: u64 = 1000;

        for frame in [100, READ, 2500, 100 * READ] {
            let (mut lag, mut sent) = (Lag::default(), 0);
            // It has nothing to write during these reads.
            (0..50).for_each(|_| lag.on_partial_read(READ, sent));

            for reads in 1..=1000 {
                lag.on_partial_read(READ, sent);
                while !lag.holds_large_frames(sent) {
                    sent += frame;
                }
                assert!((reads * READ..reads * READ + frame).contains(&sent), "{sent} bytes after {reads} reads");
            }

            lag.end();
            assert!(!lag.holds_large_frames(sent));
        }
    }
}
