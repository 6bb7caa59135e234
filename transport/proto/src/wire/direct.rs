//! The records of *direct reads*, in which a receiver reads a body from its sender's memory without UCX's rendezvous.
//!
//! They travel in batches, between the records of small frames. In place of a body's length, each has a tag that no such length reaches.
//! All numbers are little-endian.
//!
//! ```text
//! offer         u16 0,                  u16 0xfffd, u32 length of the longest body
//! receipt       u16 0,                  u16 0xfffe, u32 number of the frame
//! announcement  u16 length of the head, u16 0xffff, u64 address, u32 length of the body, u8 length of the key, key, head
//! ```

mod spread;

use std::ops::RangeInclusive;

pub use self::spread::{Spread, UNSPLIT};

/// The lengths of such bodies. A read takes one queue pair, and a longer body arrives sooner if it is split over all of its path.
pub const LENGTHS: RangeInclusive<u64> = 16 << 10..=256 << 10;

/// The longest head in an announcement, bytes.
pub const MAX_HEAD: usize = 1024;

/// The longest key, bytes. That of one device has 19, and that of two has 28.
const MAX_KEY: usize = 30;

/// How many announcements of a connection may lack their receipts.
pub const MAX_UNCONFIRMED: u32 = 64;

const OFFER: u16 = 0xfffd;
const RECEIPT: u16 = 0xfffe;
const ANNOUNCEMENT: u16 = 0xffff;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record<'a> {
    /// Its sender keeps the peer's anchor, and takes announcements up to this length from now on. That depends on the path, which the
    /// handshake chooses after it has stated the features.
    Offer { longest: u32 },
    /// The body of this frame has been read or refused.
    Receipt { seq: u32 },
    /// The next DATA frame, whose body is still at its sender.
    Announcement { address: u64, len: u32, key: &'a [u8], head: &'a [u8] },
}

impl<'a> Record<'a> {
    /// Decodes the record that `bytes` begin with. `None` if it is that of a frame, is incomplete, or breaks a limit.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (head_len, rest) = bytes.split_first_chunk()?;
        let (tag, rest) = rest.split_first_chunk()?;

        match (usize::from(u16::from_le_bytes(*head_len)), u16::from_le_bytes(*tag)) {
            (0, OFFER) => Some(Self::Offer { longest: u32::from_le_bytes(*rest.first_chunk()?) }),
            (0, RECEIPT) => Some(Self::Receipt { seq: u32::from_le_bytes(*rest.first_chunk()?) }),
            (head_len @ ..=MAX_HEAD, ANNOUNCEMENT) => {
                let (address, rest) = rest.split_first_chunk()?;
                let (len, rest) = rest.split_first_chunk()?;
                let (key, rest) = split_counted(rest).filter(|(key, _)| key.len() <= MAX_KEY)?;

                let (address, len) = (u64::from_le_bytes(*address), u32::from_le_bytes(*len));
                let is_valid = LENGTHS.contains(&len.into()) && address.checked_add(len.into()).is_some();
                is_valid.then_some(Self::Announcement { address, len, key, head: rest.get(..head_len)? })
            }
            _ => None,
        }
    }

    #[inline]
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Offer { .. } | Self::Receipt { .. } => 8,
            Self::Announcement { key, head, .. } => 17 + key.len() + head.len(),
        }
    }

    /// Appends the record, which must be within the limits.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let beginning = |head_len: usize, tag: u16| (head_len as u32 | u32::from(tag) << 16).to_le_bytes();
        match *self {
            Self::Offer { longest } => {
                out.extend_from_slice([beginning(0, OFFER), longest.to_le_bytes()].as_flattened())
            }
            Self::Receipt { seq } => out.extend_from_slice([beginning(0, RECEIPT), seq.to_le_bytes()].as_flattened()),
            Self::Announcement { address, len, key, head } => {
                out.extend_from_slice(&beginning(head.len(), ANNOUNCEMENT));
                out.extend_from_slice(&address.to_le_bytes());
                out.extend_from_slice(&len.to_le_bytes());
                out.push(key.len() as u8);
                out.extend_from_slice(key);
                out.extend_from_slice(head);
            }
        }
    }
}

/// Splits off a field that begins with its length in one byte.
#[inline]
fn split_counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first()?;
    rest.split_at_checked((*len).into())
}

/// Returns true if `key` fits into an announcement, and has the form in which UCX packs the key of host memory. UCX unpacks a key without
/// knowing its length. It has a `u64` with a bit for each memory domain, the type of memory, and a counted field for each domain. Newer
/// versions add the number of a device, which is 0xff for none.
pub fn is_host_key(key: &[u8]) -> bool {
    let Some((domains, [0, fields @ ..])) = key.split_first_chunk() else { return false };
    let domains = u64::from_le_bytes(*domains).count_ones();

    let rest = (0..domains).try_fold(fields, |rest, _| Some(split_counted(rest)?.1));
    domains > 0 && key.len() <= MAX_KEY && matches!(rest, Some([] | [0xff]))
}

/// A copy of an announcement's key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PackedKey {
    /// The rest is 0xff, because UCX may look for the number of a device there.
    bytes: [u8; MAX_KEY + 1],
    len: u8,
}

impl PackedKey {
    #[inline]
    pub fn new(key: &[u8]) -> Self {
        let mut bytes = [0xff; MAX_KEY + 1];
        bytes[..key.len()].copy_from_slice(key);
        Self { bytes, len: key.len() as u8 }
    }

    /// The key for only one of its memory domains, with which UCX can read through no other. `None` if it lacks that domain.
    pub fn of_domain(&self, domain: u8) -> Option<Self> {
        let (domains, rest) = self.checked()?.split_first_chunk()?;
        let domains = u64::from_le_bytes(*domains);
        let bit = 1_u64.checked_shl(domain.into()).filter(|bit| domains & bit != 0)?;

        let earlier = (domains & (bit - 1)).count_ones();
        let (field, _) = split_counted((0..earlier).try_fold(&rest[1..], |rest, _| Some(split_counted(rest)?.1))?)?;
        Some(Self::new(&[&bit.to_le_bytes(), &[0, field.len() as u8][..], field].concat()))
    }

    /// All bytes that UCX reads to unpack it. `None` unless it [has the right form](is_host_key).
    pub fn checked(&self) -> Option<&[u8]> {
        is_host_key(&self.bytes[..self.len.into()]).then_some(&self.bytes)
    }
}

/// For tests and fuzzing: returns true if `bytes` begin with a record.
///
/// # Panics
/// If that record is encoded in another way.
pub fn check_record(bytes: &[u8]) -> bool {
    assert!(!is_host_key(bytes) || bytes.len() > 9);
    let key = PackedKey::new(&bytes[..bytes.len().min(MAX_KEY)]);
    assert!((0..=64).filter_map(|domain| key.of_domain(domain)).all(|key| key.checked().is_some()));
    let Some(record) = Record::decode(bytes) else { return false };

    let mut again = Vec::new();
    record.encode(&mut again);
    assert_eq!(again, bytes[..record.encoded_len()]);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(record: Record<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        record.encode(&mut bytes);
        bytes
    }

    #[test]
    fn records_have_their_documented_bytes() {
        assert_eq!(encoded(Record::Offer { longest: 1 << 18 }), b"\0\0\xfd\xff\0\0\x04\0");
        assert_eq!(encoded(Record::Receipt { seq: 3 }), b"\0\0\xfe\xff\x03\0\0\0");
        assert_eq!(
            encoded(Record::Announcement { address: 5, len: 1 << 16, key: b"k", head: b"hi" }),
            b"\x02\0\xff\xff\x05\0\0\0\0\0\0\0\0\0\x01\0\x01khi"
        );
    }

    #[test]
    fn an_announcement_comes_back_only_if_it_is_whole_and_within_the_limits() {
        let mut random = fastrand::Rng::with_seed(93);
        let mut text = [0; MAX_HEAD + 1];
        let mut changed_and_valid = 0;
        for _ in 0..5000 {
            random.fill(&mut text);
            let len = [16 << 10, 256 << 10][random.usize(..2)] - 1 + random.u32(..3);
            let address = [random.u64(..1 << 56), u64::MAX - 9][usize::from(random.u8(..9) == 0)];
            let key_len = random.usize(..34);
            let head = &text[..[0, 70, MAX_HEAD, MAX_HEAD + 1][random.usize(..4)]];
            let record = Record::Announcement { address, len, key: &text[9..][..key_len], head };

            let mut bytes = encoded(record);
            let is_valid =
                (16_384..=262_144).contains(&len) && head.len() <= 1024 && key_len <= 30 && address < 1 << 56;
            assert_eq!(Record::decode(&bytes), is_valid.then_some(record));
            assert_eq!(Record::decode(&bytes[..random.usize(..bytes.len())]), None);

            bytes[random.usize(..17)] ^= 1 << random.u8(..8);
            changed_and_valid += usize::from(check_record(&bytes));
        }
        assert!((500..4500).contains(&changed_and_valid), "both outcomes are tested: {changed_and_valid}");
    }

    #[test]
    fn a_key_has_exactly_the_fields_that_it_names() {
        let key = b"\x05\0\0\0\0\0\0\0\0\x02ab\x01c\xff";
        assert!((0..=key.len()).filter(|len| is_host_key(&key[..*len])).eq([14, 15]));

        let [first, missing, second] = [0, 1, 2].map(|domain| PackedKey::new(key).of_domain(domain));
        assert!(first == Some(PackedKey::new(b"\x01\0\0\0\0\0\0\0\0\x02ab")) && missing.is_none());
        assert!(second == Some(PackedKey::new(b"\x04\0\0\0\0\0\0\0\0\x01c")));

        for (at, byte) in [(0, 0), (0, 7), (8, 1), (9, 200), (14, 3)] {
            let mut changed = *key;
            changed[at] = byte;
            assert!(!is_host_key(&changed), "{changed:?}");
        }
    }
}
