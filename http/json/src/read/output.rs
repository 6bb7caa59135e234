//! The serialized message while it is being built.
//!
//! Its bytes sometimes have to move: a length precedes its content but is known only afterwards, and keys come in any order. If every
//! level moved all that it contains, the cost would grow with the depth. So the content of a long record is *parked* outside the buffer,
//! and only its position moves until the message is complete.

use std::ops::Range;

use prost::encoding::{WireType, encode_varint};
use ucrpc_rpc::__private::wire::{Record, put_key};

/// Content of at least this many bytes is parked. Moving less is cheaper than allocating, and its length takes at most two bytes.
const PARKED_FROM: usize = 1024;

#[derive(Default)]
pub(super) struct Output {
    bytes: Vec<u8>,
    /// The parked contents, sorted by position.
    parked: Vec<Parked>,
}

/// The content of a record. It follows at least the record's key, so it belongs to a span if `span.start < at && at <= span.end`.
struct Parked {
    at: usize,
    content: Output,
    /// The length of `content` with all that is parked within it.
    len: usize,
}

/// A record whose content is being written.
pub(super) struct Open {
    number: u32,
    wire: WireType,
    /// The position of its key.
    key: usize,
    /// The position of its content.
    start: usize,
}

impl Output {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self { bytes: Vec::with_capacity(capacity), parked: Vec::new() }
    }

    /// The position of the next byte. Parked bytes do not count.
    pub(super) fn position(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub(super) fn put(&mut self, record: &Record<'_>) {
        record.put(&mut self.bytes);
    }

    /// Writes an item of a packed list.
    #[inline]
    pub(super) fn put_value(&mut self, record: &Record<'_>) {
        record.put_value(&mut self.bytes);
    }

    /// Writes records that are serialized already.
    pub(super) fn put_records(&mut self, records: &[u8]) {
        self.bytes.extend_from_slice(records);
    }

    /// Begins a group, or a record with a length.
    #[inline]
    pub(super) fn open(&mut self, number: u32, wire: WireType) -> Open {
        let key = self.position();
        put_key(number, wire, &mut self.bytes);
        if wire == WireType::LengthDelimited {
            self.bytes.push(0);
        }
        Open { number, wire, key, start: self.position() }
    }

    /// Ends a record. One without content is removed, unless it `may_be_empty`.
    #[inline]
    pub(super) fn close(&mut self, open: Open, may_be_empty: bool) {
        let len = self.position() - open.start;
        if len == 0 && !may_be_empty {
            return self.bytes.truncate(open.key);
        }
        let has_length = open.wire == WireType::LengthDelimited;
        if len >= PARKED_FROM || self.parked.last().is_some_and(|parked| parked.at > open.start) {
            self.park(open.start, has_length);
        } else if has_length && len < 0x80 {
            self.bytes[open.start - 1] = len as u8;
        } else if has_length {
            self.bytes[open.start - 1] = len as u8 | 0x80;
            self.bytes.insert(open.start, (len >> 7) as u8);
        }
        if !has_length {
            put_key(open.number, WireType::EndGroup, &mut self.bytes);
        }
    }

    /// Parks all that follows `start`. With `has_length`, its length replaces the byte before `start`.
    fn park(&mut self, start: usize, has_length: bool) {
        let content = self.split_off(start);
        let len = content.len();
        if has_length {
            self.bytes.pop();
            encode_varint(len as u64, &mut self.bytes);
        }
        self.parked.push(Parked { at: self.position(), content, len });
    }

    /// Replaces all that follows `start` with the `spans` of it, each of which consists of whole records.
    #[inline]
    pub(super) fn arrange(&mut self, start: usize, spans: impl Iterator<Item = Range<usize>> + Clone) {
        let end = spans.clone().try_fold(start, |end, span| (span.start == end).then_some(span.end));
        if end == Some(self.position()) {
            return;
        }
        let mut old = self.split_off(start);
        for span in spans.map(|span| span.start - start..span.end - start) {
            let first = old.parked.partition_point(|parked| parked.at <= span.start);
            for parked in old.parked[first..].iter_mut().take_while(|parked| parked.at <= span.end) {
                let at = self.position() + parked.at - span.start;
                self.parked.push(Parked { at, content: std::mem::take(&mut parked.content), len: parked.len });
            }
            self.bytes.extend_from_slice(&old.bytes[span]);
        }
    }

    fn split_off(&mut self, start: usize) -> Self {
        let mut parked = self.parked.split_off(self.parked.partition_point(|parked| parked.at <= start));
        parked.iter_mut().for_each(|parked| parked.at -= start);
        Self { bytes: self.bytes.split_off(start), parked }
    }

    fn len(&self) -> usize {
        self.bytes.len() + self.parked.iter().map(|parked| parked.len).sum::<usize>()
    }

    /// Returns the message with all parked content in its place.
    pub(super) fn finish(mut self) -> Vec<u8> {
        if self.parked.is_empty() {
            return self.bytes;
        }
        // The buffer has grown for content that is parked by now.
        self.bytes.shrink_to_fit();
        let mut message = Vec::with_capacity(self.len());
        self.append_to(&mut message);
        message
    }

    fn append_to(self, message: &mut Vec<u8>) {
        let mut done = 0;
        for parked in self.parked {
            message.extend_from_slice(&self.bytes[done..parked.at]);
            parked.content.append_to(message);
            done = parked.at;
        }
        message.extend_from_slice(&self.bytes[done..]);
    }
}
