//! Spreads the direct reads of a connection over the queue pairs that a rendezvous would use.
//!
//! UCX has no argument that names the queue pair of a get, and always takes the best one for which it has a key. So a key that is cut down
//! to one of the peer's cards chooses the port. Nothing can choose between two queue pairs of the same port, but from version 1.20 on,
//! UCX can split the long gets over them.
//!
//! A receiver takes the peer's two cards by turns. A single port has two queue pairs from 400 Gb/s on, and reads above 128 KiB are
//! then split in two, which costs a second post. UCX 1.19 could only split all reads, so it keeps the rendezvous for the long ones.

use super::LENGTHS;

/// With longer bodies, the rate of one queue pair would limit a connection sooner than its dispatcher does.
pub const UNSPLIT: u32 = 128 << 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Spread {
    /// Direct reads would leave a port idle.
    #[default]
    Impossible,
    /// One port has several queue pairs, as from 400 Gb/s on, and all reads take the same.
    OneOfSeveralPairs,
    /// One port has one queue pair, or UCX splits the long reads.
    WholePort,
    /// The peer's memory domains behind the two ports, and the bytes that the first has read more than the second.
    TwoPorts { domains: [u8; 2], lead: i64 },
}

impl Spread {
    /// Each of the `lanes` for reads has the name of our port, and the number of the peer's memory domain.
    pub fn new(lanes: &[(&str, u8)], splits_long_reads: bool) -> Self {
        let mut paths = lanes.to_vec();
        paths.sort_unstable();
        paths.dedup();

        match paths[..] {
            [(port, _), ..] if paths.iter().all(|(other, _)| *other == port) => {
                if lanes.len() == 1 || splits_long_reads { Self::WholePort } else { Self::OneOfSeveralPairs }
            }
            [(_, first), (_, second)] if first != second => Self::TwoPorts { domains: [first, second], lead: 0 },
            _ => Self::Impossible,
        }
    }

    /// The longest body to read directly.
    pub fn longest(&self) -> Option<u32> {
        match self {
            Self::Impossible => None,
            Self::OneOfSeveralPairs => Some(UNSPLIT),
            Self::WholePort | Self::TwoPorts { .. } => Some(*LENGTHS.end() as u32),
        }
    }

    /// The memory domain through which to read the next `len` bytes, if there is a choice.
    #[inline]
    pub fn choose(&mut self, len: u32) -> Option<u8> {
        let Self::TwoPorts { domains, lead } = self else { return None };
        let takes_second = *lead > 0;
        *lead += if takes_second { -i64::from(len) } else { i64::from(len) };
        Some(domains[usize::from(takes_second)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_bodies_are_read_directly_only_if_no_queue_pair_of_a_rendezvous_stays_idle() {
        let kib = |lanes: &[_]| Spread::new(lanes, false).longest().map(|len| len >> 10);
        assert_eq!(kib(&[("a", 0)]), Some(256));
        assert_eq!(kib(&[("a", 0), ("a", 0)]), Some(128));
        assert_eq!(Spread::new(&[("a", 0), ("a", 0)], true), Spread::WholePort);
        assert_eq!(kib(&[("a", 0), ("b", 1), ("a", 0), ("b", 1)]), Some(256));
        assert_eq!([kib(&[]), kib(&[("a", 0), ("b", 0)]), kib(&[("a", 0), ("b", 1), ("c", 2)])], [None; 3]);
    }

    #[test]
    fn both_ports_get_the_same_bytes_also_if_lengths_alternate() {
        let mut spread = Spread::new(&[("a", 1), ("b", 0)], false);
        let mut bytes = [0_u32; 2];
        for len in [16 << 10, 256 << 10].repeat(100) {
            bytes[usize::from(spread.choose(len).unwrap())] += len;
            assert!(bytes[0].abs_diff(bytes[1]) <= 256 << 10);
        }
    }
}
