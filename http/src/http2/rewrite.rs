//! Changes frames before h2 reads them, where it would fail an honest peer and has no setting against that.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use hyper::http::uri::Authority;

use super::framer::{HEADER, length};

/// Types of frames. HTTP/2 ignores those of an unknown type.
const HEADERS: u8 = 1;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;
const UNKNOWN: u8 = 0xff;

/// Flags of frames.
const ACK: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// Rewrites what a client has sent. `head` and `body` are a piece that the framer has cut.
///
/// Answers to pings are hidden. They would make h2 send its second GOAWAY, and grpcio may still begin a call after that. h2
/// then ignores the call's HEADERS, takes its WINDOW_UPDATE for an error, and ends the connection with all running calls.
///
/// An `:authority` that h2 would refuse gets hyphens in place of its punctuation. grpcio sends `run%2Fstore.sock` for a Unix
/// socket, and `a:1,b:2` for a list of addresses. The length stays, so both sides still agree on HPACK's table.
pub(crate) fn from_client(mut head: Bytes, mut body: Bytes) -> (Bytes, Bytes) {
    let mut at = 0;
    while let Some(len) = head.get(at..).and_then(length) {
        let (kind, flags) = (head[at + 3], head[at + 4]);
        if kind == PING && flags & ACK != 0 {
            change(&mut head, |head| head[at + 3] = UNKNOWN);
        } else if kind == HEADERS {
            if at + len <= head.len() {
                mend_authority(flags, &mut head, at + HEADER..at + len);
            } else {
                let all = 0..body.len();
                mend_authority(flags, &mut body, all);
            }
        }
        at += len;
    }
    (head, body)
}

fn change(bytes: &mut Bytes, edit: impl FnOnce(&mut [u8])) {
    let mut changed = BytesMut::from(std::mem::take(bytes));
    edit(&mut changed);
    *bytes = changed.freeze();
}

fn mend_authority(flags: u8, bytes: &mut Bytes, payload: Range<usize>) {
    let before_fields = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
    let found = Fields { bytes: &bytes[..payload.end], at: payload.start + before_fields }.authority();
    if let Some(value) = found.filter(|value| Authority::try_from(&bytes[value.clone()]).is_err()) {
        change(bytes, |bytes| {
            bytes[value].iter_mut().filter(|byte| !byte.is_ascii_alphanumeric()).for_each(|byte| *byte = b'-');
        });
    }
}

/// Reads header fields as HPACK writes them (RFC 7541), without its table and its Huffman code.
struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Fields<'_> {
    /// Finds the value of `:authority`, if it is spelled out.
    fn authority(mut self) -> Option<Range<usize>> {
        // Only two changes of the table's size and the three other pseudo-headers can come before it.
        for _ in 0..6 {
            let (bits, has_value) = match self.bytes.get(self.at)? {
                0x80.. => (7, false),
                0x40.. => (6, true),
                0x20.. => (5, false),
                _ => (4, true),
            };
            let index = self.integer(bits)?;
            if !has_value {
                continue;
            }
            let is_authority = match index {
                0 => self.string()?.is_some_and(|name| &self.bytes[name] == b":authority"),
                index => index == 1,
            };
            let value = self.string()?;
            if is_authority {
                return value;
            }
        }
        None
    }

    fn byte(&mut self) -> Option<usize> {
        self.at += 1;
        self.bytes.get(self.at - 1).map(|byte| usize::from(*byte))
    }

    /// Reads a number that begins in the low `bits` of a byte. Three further bytes are enough for any length in a frame.
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let full = (1 << bits) - 1;
        let mut number = self.byte()? & full;
        if number < full {
            return Some(number);
        }
        for shift in [0, 7, 14] {
            let byte = self.byte()?;
            number += (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    /// Skips a string, and returns its place unless it is in Huffman code.
    fn string(&mut self) -> Option<Option<Range<usize>>> {
        let (is_plain, len) = (*self.bytes.get(self.at)? < 0x80, self.integer(7)?);
        let place = self.at..self.at + len;
        self.bytes.get(place.clone())?;
        self.at = place.end;
        Some(is_plain.then_some(place))
    }
}

/// Joins the CONTINUATION frames of long headers. Most peers cut them every 16 KiB. But h2 expects frames as long as this
/// side allows, and ends the connection at the seventh.
#[derive(Default)]
pub(crate) struct Continuations(BytesMut);

impl Continuations {
    /// Takes a piece that the framer has cut, and returns what h2 reads next. No frame gets longer than `max_frame`.
    pub(crate) fn join(&mut self, head: Bytes, body: Bytes, max_frame: usize) -> [Bytes; 3] {
        let goes_on = !body.is_empty() && head.len() == HEADER && head[3] == CONTINUATION && head[4] & END_HEADERS == 0;
        if !goes_on {
            return [self.take(), head, body];
        }
        let fits = self.0.get(3..HEADER) == Some(&head[3..]) && self.0.len() - HEADER + body.len() <= max_frame;
        let before = if fits { Bytes::new() } else { self.take() };
        if !fits {
            self.0.extend_from_slice(&head);
        }
        self.0.extend_from_slice(&body);
        [before, Bytes::new(), Bytes::new()]
    }

    fn take(&mut self) -> Bytes {
        let Some(len) = self.0.len().checked_sub(HEADER) else { return Bytes::new() };
        self.0[..3].copy_from_slice(&(len as u32).to_be_bytes()[1..]);
        std::mem::take(&mut self.0).freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Bytes {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload].concat().into()
    }

    #[test]
    fn only_the_punctuation_of_an_invalid_authority_changes() {
        let mut random = fastrand::Rng::with_seed(1);
        let others: [&[u8]; 5] = [b"\x83", b"\x3f\xe1\x1f", b"\x04\x03/%/", b"\x40\x03a:b\x83%%%", b"\xff\x01"];
        let names: [&[u8]; 4] = [b"\x41", b"\x01", b"\x11", b"\x40\x0a:authority"];
        let long = "a:1,".repeat(60);
        let values = [
            ("a%2Fb", "a-2Fb"),
            ("[::1]:1,[::1]:2", "---1--1----1--2"),
            ("[::1]:1", "[::1]:1"),
            (&long, &"a-1-".repeat(60)),
        ];
        for _ in 0..2000 {
            let (flags, start): (_, &[u8]) =
                random.choice([(0, &b""[..]), (PADDED, b"\0"), (PRIORITY, b"%%%%%")]).unwrap();
            let before: Vec<_> = (0..random.usize(..6)).map(|_| random.choice(others).unwrap()).collect();
            let (name, (value, mended)) = (random.choice(names).unwrap(), random.choice(values).unwrap());
            let len = if value.len() < 127 { vec![value.len() as u8] } else { vec![127, (value.len() - 127) as u8] };
            let with = |value: &str| {
                frame(
                    HEADERS,
                    flags,
                    1,
                    &[start, &before.concat(), name, &len, value.as_bytes(), b"\x00\x01a\x01%"].concat(),
                )
            };
            let (mut head, expected) = (with(value), with(mended));
            let body = head.split_off(if random.bool() { HEADER } else { head.len() });
            let (head, body) = from_client(head, body);
            assert_eq!([head, body].concat(), expected);
            // No cut of the frame makes it read beyond the end.
            let short = frame(HEADERS, flags, 1, &with(value)[HEADER..random.usize(HEADER..expected.len())]);
            assert_eq!(from_client(short.clone(), Bytes::new()).0.len(), short.len());
        }
    }

    #[test]
    fn continuations_are_joined_within_the_longest_frame_and_one_stream() {
        let sent = [(0, 1, "ab"), (0, 1, "cd"), (0, 1, "ef"), (0, 3, "g"), (END_HEADERS, 3, "h")];
        let expected = [(0, 1, "abcd"), (0, 1, "ef"), (0, 3, "g"), (END_HEADERS, 3, "h")];
        let framed = |(flags, stream, payload): (u8, u8, &str)| frame(CONTINUATION, flags, stream, payload.as_bytes());
        let mut all = Continuations::default();
        let read = sent.map(framed).map(|frame| all.join(frame.slice(..HEADER), frame.slice(HEADER..), 5).concat());
        assert_eq!(read.concat(), expected.map(framed).concat());
    }
}
