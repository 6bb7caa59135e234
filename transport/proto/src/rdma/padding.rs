//! Lengthens the header of a rendezvous, so that a ConnectX cannot send its announcement [inline](crate::rdma::inline).
//!
//! UCX sends every announcement inline that fits, whatever its settings are, and that takes two to four blocks of the queue pair.
//! A padded header begins with the byte 14, a `u8`, and that many bytes, which the receiver skips.

use crate::rdma::inline::LONGEST;

/// The length of a padded header, bytes. UCX adds more than 40 bytes of its own, so any header that is left alone is long enough too.
pub const PADDED: usize = LONGEST;

/// The first byte of a padded header. It is no [`Kind`](crate::wire::header::Kind), because padding is not a frame.
const KIND: u8 = 14;

const PREFIX: usize = 2;

/// Puts padding before a short header.
#[inline]
pub fn add(header: &mut Vec<u8>) {
    let len = header.len();
    let Some(skipped) = PADDED.checked_sub(PREFIX + len) else { return };

    header.resize(PADDED, 0);
    header.copy_within(..len, PREFIX + skipped);
    header[..PREFIX].copy_from_slice(&[KIND, skipped as u8]);
    header[PREFIX..PREFIX + skipped].fill(0);
}

/// Returns what follows the padding. Without a header behind it, the padding stays, and no decoder accepts that.
#[inline]
pub fn skip(header: &[u8]) -> &[u8] {
    match header {
        [KIND, skipped, rest @ ..] if usize::from(*skipped) < rest.len() => &rest[usize::from(*skipped)..],
        _ => header,
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn padding_has_its_documented_bytes() {
        let mut header = vec![1; PADDED - 5];
        add(&mut header);
        assert_eq!(header[..6], [14, 3, 0, 0, 0, 1]);
    }

    #[test]
    fn padding_without_a_header_stays() {
        for bytes in [&[14][..], &[14, 0], &[14, 2, 0], &[14, 2, 0, 0]] {
            assert_eq!(skip(bytes), bytes);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(14), ..ProptestConfig::default() })]

        #[test]
        fn every_header_becomes_long_and_is_read_back(kind in 1..KIND, rest in vec(any::<u8>(), 0..2 * PADDED)) {
            let header = [&[kind], &rest[..]].concat();
            let mut padded = header.clone();
            add(&mut padded);

            prop_assert!((PADDED - 1..=PADDED.max(header.len())).contains(&padded.len()));
            prop_assert_eq!(skip(&padded), header);
        }
    }
}
