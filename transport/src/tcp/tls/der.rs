//! The few parts of certificates and keys that rustls and webpki do not show. Nothing here verifies anything.

pub(super) const INTEGER: u8 = 0x02;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;

/// Splits the first value off: its tag, its contents, and the bytes after it.
pub(super) fn split(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, first], rest) = der.split_first_chunk()?;
    let (long, rest) = rest.split_at_checked(if first < 0x80 { 0 } else { (first - 0x80).into() })?;
    let long = long.iter().try_fold(0_usize, |len, byte| len.checked_mul(256)?.checked_add((*byte).into()))?;
    let (contents, rest) = rest.split_at_checked(if first < 0x80 { first.into() } else { long })?;
    Some((tag, contents, rest))
}

/// The values that follow each other in `der`, each as its tag and its contents.
pub(super) fn values(mut der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, contents, rest) = split(der)?;
        der = rest;
        Some((tag, contents))
    })
}

/// The fields of the first value.
pub(super) fn fields(der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    values(split(der).map_or(&[], |(_, contents, _)| contents))
}

/// Returns true if `der` has this object identifier anywhere. That is good enough to choose the text of an error.
pub(super) fn mentions(der: &[u8], oid: &[u8]) -> bool {
    der.windows(oid.len() + 2).any(|at| at[..2] == [OID, oid.len() as u8] && at[2..] == *oid)
}
