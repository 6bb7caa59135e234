//! Decides which short messages a ConnectX may send inline.
//!
//! An inline send spares the card a read, but takes up to four blocks of its queue pair, and may overdraw the pair. If the pair then fails,
//! UCX never destroys it (`ucx-sys/bindings.md`). All other posts take one block. UCX does not tell how full a pair is, so messages are inline
//! only while it is very probably far from full: when no transfer is in progress, and few messages have left since the peer was last heard.
//! That covers a call whose latency matters, and leaves out the messages that pile up for a lost peer. The announcement of a
//! rendezvous always gets [padding](crate::rdma::padding) instead, because we cannot choose how UCX sends it.
//!
//! We do not raise UCX's limit for inline sends. A call of 64 bytes misses it by ten bytes on `rc_verbs`, but a card that supports
//! less than a raised limit could make no queue pair. `rc_mlx5` has room for such a call.

use crate::rdma::shares::Lengths;

/// Four blocks have so many bytes, so a longer message is never inline.
pub(crate) const LONGEST: usize = 256;

#[derive(Debug)]
pub struct InlineSends {
    /// So many inline sends take at most a quarter of the pair.
    most: u64,
    /// How many messages had been sent when the peer was last heard.
    sent_when_heard: u64,
}

impl InlineSends {
    /// Without `lengths`, the user has sized the pair, or it has UCX's default of 256 sends.
    pub fn new(lengths: Option<Lengths>) -> Self {
        Self { most: lengths.map_or(256, |lengths| lengths.sends).div_ceil(16), sent_when_heard: 0 }
    }

    /// `sent` counts all messages of the connection.
    #[inline]
    pub fn on_heard(&mut self, sent: u64) {
        self.sent_when_heard = sent;
    }

    /// Returns true if the next message, which has `len` bytes, must be kept from going inline.
    #[inline]
    pub fn forbids(&self, len: usize, sent: u64, transfers: u32) -> bool {
        len <= LONGEST && (transfers > 0 || sent - self.sent_when_heard >= self.most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_in_a_loop_stay_inline_and_a_silent_peer_gets_a_quarter_of_its_pair() {
        for sends in [16, 32, 64, 128] {
            let mut inline = InlineSends::new(Some(Lengths { sends, completions: 4096 }));
            for sent in 0..1000 {
                assert!(!inline.forbids(100, sent, 0) && inline.forbids(100, sent, 1));
                inline.on_heard(sent + 1);
            }

            let blocks = 4 * (1000..2000).filter(|sent| !inline.forbids(100, *sent, 0)).count();
            assert_eq!(blocks as u64, sends / 4);
        }
    }
}
