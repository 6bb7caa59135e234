//! Sends a body that consists of many pieces. UCX transfers only contiguous memory without a copy, so a long list travels in parts:
//! each large piece is one, and the small pieces between them are joined to parts of about [`JOINED`] bytes.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};

use crate::{
    Error, ErrorKind, Result,
    link::{
        core::ConnCore,
        io::Io,
        ucx::workers::{UcxOp, gone},
    },
    memory::{self, Purpose},
    outcome::Completion,
    proto::{
        header::FrameHeader,
        part::{self, Part},
        transfers::JOINED,
    },
    ucx::{EndpointId, Mode, Payload, Sent},
};

/// How many parts of a body are announced at a time. The first one goes alone: until the receiver has memory for the body, each
/// announcement would occupy a receive buffer of its UCX.
const IN_FLIGHT: u32 = 8;

/// If a card reads the parts in place, more are announced while all of the connection's have about this many bytes. That is at most
/// 64 parts, for which the receiver has budgeted receive buffers (`ucx/queues.rs`).
const READ_AHEAD: usize = 64 * part::LONG;

/// A body whose parts are being sent. It counts as one send of its connection.
pub(crate) struct Sending {
    header: FrameHeader,
    next: Part,
    /// What has not been announced. No piece is empty.
    pieces: VecDeque<Bytes>,
    in_flight: u32,
    /// The connection may have this many parts in flight if they are like the last one.
    ahead: u32,
    was_copied: bool,
    pub(super) done: Option<Completion>,
}

impl Sending {
    pub(super) fn new(header: FrameHeader, mut pieces: Vec<Bytes>, done: Option<Completion>) -> Self {
        pieces.retain(|piece| !piece.is_empty());
        let next = Part { offset: 0, total: pieces.iter().map(|piece| piece.len() as u64).sum() };
        Self { header, next, pieces: pieces.into(), in_flight: 0, ahead: 0, was_copied: false, done }
    }

    /// Takes the body's first piece, if it has at most `room` bytes and would otherwise be a part of its own.
    fn take_lead(&mut self, large: usize, room: usize) -> Option<Bytes> {
        let is_alone = self.next.offset == 0 && self.pieces.get(1)?.len() >= large;
        if !is_alone || self.pieces[0].len() > room {
            return None;
        }
        let lead = self.pieces.pop_front()?;
        self.next.offset = lead.len() as u64;
        Some(lead)
    }

    /// Takes the pieces of the next part, and says whether they need a copy. A piece of `large` bytes shares no part with others,
    /// so that a receiver with the same list gets it in place.
    fn cut(&mut self, large: usize, is_in_place: impl FnOnce(&[u8]) -> bool) -> (Vec<Bytes>, bool) {
        let Some(first) = self.pieces.front_mut() else { return (Vec::new(), false) };
        if first.len() < large {
            let mut len = 0;
            let fits = |piece: &&Bytes| {
                let has_room = len < JOINED;
                len += piece.len();
                has_room && piece.len() < large
            };
            let count = self.pieces.iter().take_while(fits).count();
            return (self.pieces.drain(..count).collect(), true);
        }
        let is_copied = !is_in_place(first);
        let len = if is_copied { first.len() / (first.len() / JOINED).max(1) } else { first.len() };
        let piece = first.slice(..len);
        first.advance(len);
        if first.is_empty() {
            self.pieces.pop_front();
        }
        (vec![piece], is_copied)
    }
}

/// How one connection cuts its lists.
pub(super) struct Lists {
    ep: EndpointId,
    /// From this length on, a piece travels alone.
    large: usize,
    has_card: bool,
    /// The announced parts of all its bodies.
    in_flight: u32,
}

impl Lists {
    pub(super) fn new(ep: EndpointId, rendezvous_from: u64, has_card: bool) -> Self {
        let large = rendezvous_from.clamp(part::LONG as u64, JOINED as u64) as usize;
        Self { ep, large, has_card, in_flight: 0 }
    }

    /// Announces further parts of a body in place of one that has ended. Returns true if that was the last one.
    pub(super) fn on_part_sent(&mut self, core: &ConnCore, io: &mut Io, list: &mut Sending) -> Result<bool> {
        self.in_flight -= 1;
        list.in_flight -= 1;
        while !list.pieces.is_empty() && (list.in_flight < IN_FLIGHT || self.in_flight < list.ahead) {
            self.send_part(core, io, list, &[])?;
        }
        Ok(list.in_flight == 0)
    }

    /// The first part has the frame's `head`, if that is inline.
    pub(super) fn send_part(&mut self, core: &ConnCore, io: &mut Io, sending: &mut Sending, head: &[u8]) -> Result<()> {
        let worker = io.worker_of(self.ep).ok_or_else(gone)?;
        let mut header = sending.next.encode(&sending.header, head);
        let room = worker.max_header().saturating_sub(part::LEAD_PREFIX + header.len());
        if let Some(lead) = sending.take_lead(self.large, room.min(part::MAX_LEAD)) {
            header = part::with_lead(&lead, &header);
        }

        let (mut pieces, is_copied) = sending.cut(self.large, |piece| worker.sends_in_place(piece));
        if is_copied && !std::mem::replace(&mut sending.was_copied, true) {
            memory::counters().list_copies.add_shared(1);
        }
        sending.header = part::later(&sending.header);
        let len: usize = pieces.iter().map(Bytes::len).sum();
        sending.next.offset += len as u64;
        sending.ahead = if self.has_card && !is_copied { (READ_AHEAD / len.max(part::LONG)) as u32 } else { 0 };
        let payload = if is_copied { join(io, &pieces) } else { Payload::Bytes(pieces.pop().unwrap_or_default()) };
        core.shared.counters.rendezvous_sent.add(1);
        core.shared.counters.ucx_messages_sent.add(1);
        let engine = io.engine_of(self.ep).ok_or_else(gone)?;
        let token = engine.ops.vacant_key() as u64;
        if engine.worker.send_owned(self.ep, &header, payload, Mode::Rendezvous, token)? == Sent::Done {
            return Err(Error::new(ErrorKind::Protocol, "ucx has ended a rendezvous without its receiver"));
        }
        engine.ops.insert(UcxOp::SendPart { connection: core.key, seq: sending.header.seq });
        sending.in_flight += 1;
        self.in_flight += 1;
        Ok(())
    }
}

/// Copies pieces into one buffer. Over verbs, UCX copies lists of pieces anyway, and does it slowly.
pub(super) fn join(io: &Io, pieces: &[Bytes]) -> Payload {
    let Ok(mut buf) = io.shared.pool.get(pieces.iter().map(Bytes::len).sum(), Purpose::Send) else {
        // Above the quota, the copy is made outside the pool. The pieces were in memory as well.
        return Payload::Bytes(pieces.concat().into());
    };
    let mut at = 0;
    for piece in pieces {
        buf[at..at + piece.len()].copy_from_slice(piece);
        at += piece.len();
    }
    Payload::Pool(buf)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::proto::{
        header::Kind,
        part::{LONG, Sequence},
    };

    fn length() -> impl Strategy<Value = usize> {
        prop_oneof![0..3_usize, LONG - 1..=LONG, JOINED - 1..=JOINED + 1, 0..4 * JOINED]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(13), ..ProptestConfig::default() })]

        /// Memory may gain or lose its registration between two parts.
        #[test]
        fn a_receiver_admits_the_parts_of_every_list(lengths in vec(length(), 0..12), large in LONG..=JOINED, mut in_place: u64) {
            let all = Bytes::from(vec![0; lengths.iter().sum()]);
            let (mut rest, total) = (all.clone(), all.len() as u64);
            let pieces = lengths.iter().map(|len| rest.split_to(*len)).collect();
            let mut sending = Sending::new(FrameHeader::new(Kind::Data, 0, 0, 0), pieces, None);
            let (mut sequence, mut at) = (Sequence::new(total), 0);
            if let Some(lead) = sending.take_lead(large, 1) {
                prop_assert_eq!(sequence.admit(Part { offset: 0, total }, lead.len()), Ok(()));
                at = lead.len();
            }
            while !sending.pieces.is_empty() {
                in_place = in_place.rotate_left(1);
                let ((pieces, is_copied), offset) = (sending.cut(large, |_| in_place & 1 == 1), at);
                for piece in &pieces {
                    prop_assert_eq!(piece.as_ptr(), all[at..].as_ptr());
                    at += piece.len();
                }
                prop_assert!(if is_copied { at - offset < 2 * JOINED } else { pieces.len() == 1 }, "the shape of a part");
                prop_assert_eq!(sequence.admit(Part { offset: offset as u64, total }, at - offset), Ok(()));
            }
            prop_assert_eq!(at, all.len());
        }
    }
}
