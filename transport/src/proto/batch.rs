//! Several small DATA frames in one active message.
//!
//! The header is that of the first frame, with the kind 11 and without a head length. The frames have consecutive numbers.
//! The payload has a record for each, little-endian:
//!
//! ```text
//! 0 u16 length of the head
//! 2 u16 length of the body
//! 4     head, body
//! ```
//!
//! The records of [direct reads](super::direct) may stand between them.

use bytes::{Buf, Bytes};

use super::direct::Record;
use super::header::{self, FrameHeader, HeadPlace, Kind, MAX_HEADER};
use crate::{Error, ErrorKind, Result, small};

/// The first byte of the header. It is no [`Kind`], because a batch is not a frame.
const KIND: u8 = 11;

/// The bytes of a record before its frame.
pub(crate) const RECORD_HEADER: usize = 4;

/// The longest payload, bytes. By default, one of UCX's buffers holds it together with the header.
pub(crate) const MAX_PAYLOAD: usize = 8 << 10;

/// The longest frame in a batch, bytes. For a longer one, the additional copy costs as much as a send.
pub(crate) const MAX_FRAME: usize = 2 << 10;

/// Writes the header of a batch that begins with the frame `first`, and returns its length.
#[inline]
pub(crate) fn encode_header(first: &FrameHeader, out: &mut [u8; MAX_HEADER]) -> usize {
    let len = FrameHeader { head_len: None, ..*first }.encode(out);
    out[0] = KIND;
    len
}

/// Decodes the header of a batch. Returns `None` for all other bytes.
pub(crate) fn decode_header(bytes: &[u8]) -> Option<FrameHeader> {
    let (&KIND, rest) = bytes.split_first()? else { return None };
    let mut of_frame = [Kind::Data as u8; MAX_HEADER];
    of_frame.get_mut(1..bytes.len())?.copy_from_slice(rest);
    let header = header::decode_exact(&of_frame[..bytes.len()]).ok()?;
    (header.head_len.is_none() && header.place == HeadPlace::InPayload).then_some(header)
}

/// Appends the record of a frame of at most [`MAX_FRAME`] bytes.
#[inline]
pub(crate) fn push(payload: &mut Vec<u8>, head: &[u8], body: &[u8]) {
    debug_assert!(head.len() + body.len() <= MAX_FRAME, "the frame is too long for a batch");
    payload.extend_from_slice(&(head.len() as u32 | (body.len() as u32) << 16).to_le_bytes());
    payload.extend_from_slice(head);
    if !body.is_empty() {
        payload.extend_from_slice(body);
    }
}

/// The frames of a batch. They are cut from short copies: a long payload is UCX's memory, of which a frame that the application keeps
/// must hold none.
pub(crate) struct Records<'a> {
    rest: &'a [u8],
    /// A copy of its first bytes.
    run: Bytes,
}

impl<'a> Records<'a> {
    pub(crate) fn new(payload: &'a Bytes) -> Result<Self> {
        let run = if payload.len() <= small::SMALL { payload.clone() } else { Bytes::new() };
        if payload.len() <= MAX_PAYLOAD { Ok(Self { rest: payload, run }) } else { Err(invalid()) }
    }

    /// The lengths of the next frame's head and of the whole frame, if its record is valid.
    #[inline(always)]
    pub(crate) fn peek(&self) -> Option<(usize, usize)> {
        let (&[h0, h1, b0, b1], frames) = self.rest.split_first_chunk()?;
        let head = usize::from(u16::from_le_bytes([h0, h1]));
        let len = head + usize::from(u16::from_le_bytes([b0, b1]));
        (len <= frames.len() && len <= MAX_FRAME).then_some((head, len))
    }

    /// Takes the frame whose length [`Self::peek`] has returned.
    #[inline(always)]
    pub(crate) fn take(&mut self, len: usize) -> Bytes {
        let used = RECORD_HEADER + len;
        if self.run.len() < used {
            self.run = small::copy(&self.rest[..small::run_len(used, self.rest.len())]);
        }
        self.rest = &self.rest[used..];
        small::cut(&mut self.run, RECORD_HEADER..used, used)
    }

    /// Takes the next record, if it is a valid one of a direct read.
    #[inline]
    pub(crate) fn next_direct(&mut self) -> Option<Record<'a>> {
        let record = Record::decode(self.rest)?;
        self.rest = &self.rest[record.encoded_len()..];
        self.run.advance(record.encoded_len().min(self.run.len()));
        Some(record)
    }

    /// Takes the next frame, and returns the length of its head too. Fails at a record that is incomplete or too long.
    pub(crate) fn next(&mut self) -> Result<Option<(Bytes, usize)>> {
        match self.peek() {
            Some((head, len)) => Ok(Some((self.take(len), head))),
            None if self.rest.is_empty() => Ok(None),
            None => Err(invalid()),
        }
    }
}

/// Calls `take` with each frame of a batch, and the length of its head.
///
/// # Errors
/// The first error of `take`, or [`ErrorKind::Protocol`] at the first record that is incomplete or too long.
pub fn unpack(payload: &Bytes, mut take: impl FnMut(Bytes, usize) -> Result<()>) -> Result<()> {
    let mut records = Records::new(payload)?;
    while let Some((frame, head)) = records.next()? {
        take(frame, head)?;
    }
    Ok(())
}

#[cold]
fn invalid() -> Error {
    Error::new(ErrorKind::Protocol, "a batch is too long, or does not consist of whole small frames")
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::proto::header::Credit;

    #[test]
    fn a_batch_has_its_documented_bytes() {
        let (mut header, mut payload) = ([0; MAX_HEADER], Vec::new());
        let first = FrameHeader::new(Kind::Data, 1, 2, 3);
        let len = encode_header(&FrameHeader { head_len: Some(2), ..first }, &mut header);
        push(&mut payload, b"ab", b"c");
        push(&mut payload, b"d", b"");
        assert_eq!(header[..len], [11, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0]);
        assert_eq!(payload, [2, 0, 1, 0, b'a', b'b', b'c', 1, 0, 0, 0, b'd']);
        assert_eq!(decode_header(&header[..len]), Some(first));
    }

    #[test]
    fn a_header_may_return_credit_and_has_nothing_else() {
        let first =
            FrameHeader { credit: Some(Credit { messages: 5, bytes: 6 }), ..FrameHeader::new(Kind::Data, 1, 2, 3) };
        let mut bytes = [0; MAX_HEADER];
        let len = encode_header(&first, &mut bytes);
        assert_eq!(decode_header(&bytes[..len]), Some(first));
        assert_eq!((decode_header(&bytes[..len - 1]), decode_header(&bytes[..=len])), (None, None));
        assert_eq!((decode_header(&[]), decode_header(&[KIND; 100])), (None, None));
        for other in [FrameHeader { head_len: Some(1), ..first }, FrameHeader { place: HeadPlace::Before, ..first }] {
            let len = other.encode(&mut bytes);
            assert_eq!(decode_header(&bytes[..len]), None, "a frame");
            bytes[0] = KIND;
            assert_eq!(decode_header(&bytes[..len]), None, "{other:?}");
        }
    }

    type Parts = (Vec<u8>, Vec<u8>);

    fn unpacked(payload: &[u8]) -> Result<Vec<Parts>, ErrorKind> {
        let (payload, mut frames) = (Bytes::copy_from_slice(payload), Vec::new());
        let result = unpack(&payload, |frame, head| {
            let is_shared = !frame.is_empty() && payload.as_ptr_range().contains(&frame.as_ptr());
            assert!(payload.len() <= small::SMALL || !is_shared, "a frame holds a long payload");
            frames.push((frame[..head].to_vec(), frame[head..].to_vec()));
            Ok(())
        });
        result.map(|()| frames).map_err(|error| error.kind())
    }

    #[test]
    fn a_frame_or_a_batch_that_is_too_long_is_refused_although_it_is_whole() {
        let record = |head: u16, body: u16| {
            [&head.to_le_bytes()[..], &body.to_le_bytes(), &vec![0; (head + body).into()]].concat()
        };
        assert_eq!(unpacked(&record(2000, 48)), Ok(vec![(vec![0; 2000], vec![0; 48])]));
        assert_eq!(unpacked(&record(2000, 49)), Err(ErrorKind::Protocol));
        assert_eq!(unpacked(&record(0, 0).repeat(2048)).map(|frames| frames.len()), Ok(2048));
        assert_eq!(unpacked(&record(0, 0).repeat(2049)), Err(ErrorKind::Protocol));
    }

    fn part() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![5 => vec(any::<u8>(), 0..100), 1 => vec(any::<u8>(), 0..=MAX_FRAME / 2)]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(11), ..ProptestConfig::default() })]

        #[test]
        fn frames_come_back_unless_the_last_one_is_cut(mut frames in vec((part(), part()), 1..60), missing in 1..RECORD_HEADER) {
            let mut payload = Vec::new();
            frames.retain(|(head, body)| {
                let fits = payload.len() + RECORD_HEADER + head.len() + body.len() <= MAX_PAYLOAD;
                fits.then(|| push(&mut payload, head, body)).is_some()
            });
            prop_assert_eq!(unpacked(&payload), Ok(frames));
            prop_assert_eq!(unpacked(&payload[..payload.len() - missing]), Err(ErrorKind::Protocol));
        }
    }
}
