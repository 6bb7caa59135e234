//! A body that travels over UCX in several parts, each by a rendezvous of its own.
//!
//! The header of each part's active message begins with this prefix, little-endian:
//!
//! ```text
//! 0 u8  12
//! 1 u64 where in the body the part begins
//! 9 u64 length of the body
//! ```
//!
//! The header of the DATA frame follows. Only that of the first part has flags.
//!
//! The first bytes of a body may travel before the prefix of its first part, as a *lead*: the byte 13, a `u8` for their number, and those
//! bytes. That saves a rendezvous for the tag and the length of a large protobuf field.

use super::header::{self, FrameHeader, HeadPlace, Kind, MAX_HEADER};
use crate::{Error, ErrorKind, Result};

/// The first byte of a header that has a lead.
const LEAD_KIND: u8 = 13;

/// Bytes before those of a lead.
pub const LEAD_PREFIX: usize = 2;

/// The longest lead, bytes.
pub const MAX_LEAD: usize = u8::MAX as usize;

/// The first byte of the header. It is no [`Kind`], because a part is not a frame.
const KIND: u8 = 12;

/// Length of the prefix, bytes.
pub const PREFIX: usize = 17;

/// Of two consecutive parts, at least one has this many bytes. So the work for a body grows only with its length.
pub const LONG: usize = 64 << 10;

/// The place of a part in its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    /// Bytes of the body before this part.
    pub offset: u64,
    /// Bytes of the whole body.
    pub total: u64,
}

impl Part {
    /// Makes the header of this part's message. `head` is the frame's head if `frame` says that it is inline.
    pub fn encode(self, frame: &FrameHeader, head: &[u8]) -> Vec<u8> {
        let mut fixed = [0; MAX_HEADER];
        let len = frame.encode(&mut fixed);
        [&[KIND], &self.offset.to_le_bytes()[..], &self.total.to_le_bytes(), &fixed[..len], head].concat()
    }

    /// Decodes the header of a part's message, with the frame's header and its inline head. Returns `None` for all other bytes.
    pub fn decode(bytes: &[u8]) -> Option<(Self, FrameHeader, &[u8])> {
        let (&KIND, rest) = bytes.split_first()? else { return None };
        let (offset, rest) = rest.split_first_chunk()?;
        let (total, rest) = rest.split_first_chunk()?;
        let part = Self { offset: u64::from_le_bytes(*offset), total: u64::from_le_bytes(*total) };
        let (frame, head) = header::decode_with_head(rest).ok()?;
        let is_valid = match part.offset {
            0 => frame.kind == Kind::Data && frame.head_len.is_some() && frame.place != HeadPlace::InPayload,
            _ => frame == later(&frame),
        };
        // Lengths are added to each other before they meet a limit.
        (is_valid && part.offset < part.total && part.total <= header::MAX_PAYLOAD).then_some((part, frame, head))
    }
}

/// Puts a lead of 1 to [`MAX_LEAD`] bytes before the header of a first part.
pub fn with_lead(lead: &[u8], header: &[u8]) -> Vec<u8> {
    [&[LEAD_KIND, lead.len() as u8], lead, header].concat()
}

/// The header of a part's message.
#[derive(Debug, PartialEq, Eq)]
pub struct Announcement<'a> {
    /// The part's first bytes. The rendezvous has the others.
    pub lead: &'a [u8],
    pub part: Part,
    pub frame: FrameHeader,
    /// The frame's head, if that is inline.
    pub head: &'a [u8],
}

impl<'a> Announcement<'a> {
    /// Returns `None` unless the bytes are a valid header of a part.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (lead, rest) = match bytes {
            [LEAD_KIND, len @ 1..=u8::MAX, rest @ ..] => rest.split_at_checked(usize::from(*len))?,
            _ => (&[][..], bytes),
        };
        let (part, frame, head) = Part::decode(rest)?;

        let is_valid = lead.is_empty() || (part.offset == 0 && (lead.len() as u64) < part.total);
        is_valid.then_some(Self { lead, part, frame, head })
    }
}

/// The frame's header for the parts after the one that had `first`.
pub fn later(first: &FrameHeader) -> FrameHeader {
    FrameHeader::new(Kind::Data, first.conn, first.generation, first.seq)
}

/// Checks the parts of one body as they are announced.
#[derive(Debug)]
pub struct Sequence {
    next: Part,
    was_short: bool,
}

impl Sequence {
    pub fn new(total: u64) -> Self {
        Self { next: Part { offset: 0, total }, was_short: false }
    }

    /// Counts a part of `len` bytes.
    ///
    /// # Errors
    /// [`ErrorKind::Protocol`] if it is not the next one, does not fit, or is the second short one in a row.
    pub fn admit(&mut self, part: Part, len: usize) -> Result<()> {
        let text = if part != self.next {
            "does not follow the one before"
        } else if !(1..=part.total - part.offset).contains(&(len as u64)) {
            "is empty, or ends behind the body"
        } else if std::mem::replace(&mut self.was_short, len < LONG) && len < LONG {
            "is short, as was the one before"
        } else {
            self.next.offset += len as u64;
            return Ok(());
        };
        Err(Error::new(ErrorKind::Protocol, format!("a part of a body {text}")))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    const LATER: FrameHeader = FrameHeader::new(Kind::Data, 1, 2, 3);
    const FIRST: FrameHeader = FrameHeader { head_len: Some(1), place: HeadPlace::InHeader, ..LATER };

    #[test]
    fn a_part_has_its_documented_bytes() {
        let prefix = [12, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0];
        let frame = [1, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0];
        assert_eq!(Part { offset: 0x1_0000, total: 0x8_0000 }.encode(&LATER, &[]), [&prefix[..], &frame].concat());
    }

    #[test]
    fn only_the_first_part_has_a_head_and_each_lies_in_a_body() {
        let is_read = |offset, total, frame: FrameHeader| {
            let (part, head) = (Part { offset, total }, if frame == FIRST { &b"h"[..] } else { b"" });
            let bytes = part.encode(&frame, head);
            Part::decode(&bytes).inspect(|read| assert_eq!(*read, (part, frame, head))).is_some()
        };
        assert!(is_read(0, 9, FIRST) && is_read(8, 9, LATER));
        assert!(is_read(0, 9, FrameHeader { place: HeadPlace::Before, ..FIRST }));
        assert!(
            !is_read(0, 9, LATER) && !is_read(8, 9, FIRST) && !is_read(9, 9, LATER) && !is_read(0, u64::MAX, FIRST)
        );
        assert!(!is_read(8, 9, FrameHeader { kind: Kind::Head, ..LATER }));
    }

    #[test]
    fn only_a_first_part_has_a_lead_which_is_shorter_than_its_body() {
        let part = Part { offset: 0, total: 4 };
        let first = part.encode(&FIRST, b"h");
        let bytes = with_lead(b"tag", &first);
        assert_eq!(bytes[..6], [13, 3, b't', b'a', b'g', 12]);
        assert_eq!(Announcement::decode(&bytes), Some(Announcement { lead: b"tag", part, frame: FIRST, head: b"h" }));

        let later = Part { offset: 1, total: 9 }.encode(&LATER, b"");
        for bad in
            [with_lead(b"", &first), with_lead(b"long", &first), with_lead(b"t", &later), with_lead(b"t", &bytes)]
        {
            assert_eq!(Announcement::decode(&bad), None);
        }
    }

    #[test]
    fn parts_follow_each_other_and_are_not_all_short() {
        let admitted = |parts: &[(usize, usize)]| {
            let (total, mut sequence) = (2 * LONG as u64, Sequence::new(2 * LONG as u64));
            parts
                .iter()
                .take_while(|(at, len)| sequence.admit(Part { offset: *at as u64, total }, *len).is_ok())
                .count()
        };
        assert_eq!(admitted(&[(0, 1), (1, LONG), (LONG + 1, LONG - 1), (2 * LONG, 1)]), 3);
        for second in [(1, LONG - 1), (0, LONG), (2, LONG), (1, 2 * LONG)] {
            assert_eq!(admitted(&[(0, 1), second]), 1, "{second:?}");
        }
        assert_eq!(admitted(&[(0, 0)]), 0);
        assert!(Sequence::new(5).admit(Part { offset: 0, total: 6 }, 1).is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(12), ..ProptestConfig::default() })]

        #[test]
        fn a_changed_lead_is_refused_or_encodes_to_itself(changes in vec((1..43_usize, any::<u8>()), 0..3), cut in 0..86_usize) {
            let mut bytes = with_lead(b"tag", &Part { offset: 0, total: 9 }.encode(&FIRST, b"h"));
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            bytes.truncate(cut);
            if let Some(Announcement { lead, part, frame, head }) = Announcement::decode(&bytes) {
                prop_assert_eq!(&with_lead(lead, &part.encode(&frame, head)), &bytes);
            }
        }

        #[test]
        fn a_changed_header_is_refused_or_encodes_to_itself(changes in vec((0..38_usize, any::<u8>()), 0..3), len in 36..40_usize) {
            let mut bytes = Part { offset: 0, total: 9 }.encode(&FIRST, b"h");
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            bytes.resize(len, 0);
            if let Some((part, frame, head)) = Part::decode(&bytes) {
                prop_assert_eq!(part.encode(&frame, head), bytes);
            }
        }
    }
}
