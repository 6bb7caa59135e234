//! The sender's records.

use std::{cell::RefCell, collections::VecDeque, mem, rc::Rc};

use super::resources::{Resources, move_to_front};
use crate::{
    Error, ErrorKind, Result,
    wire::direct::{LENGTHS, MAX_UNCONFIRMED},
};

/// How many sends of one connection may be in progress in UCX. More would only queue inside UCX, without a limit; and
/// while anything is queued there, UCX over shared memory reports busy instead of arming.
pub const MAX_SENDS: u32 = 48;

/// Frames up to this size, bytes, are copied into one contiguous message. That is cheaper than a second slice or a reference.
pub const SMALL: u64 = 8 << 10;

/// A list up to this size, bytes, is joined whole, because that costs less than several rendezvous.
pub const JOINED: usize = 256 << 10;

/// Over RDMA, a lone block up to this size, bytes, is copied in less time than the two further trips of a read would take.
pub const LONE: u64 = 32 << 10;

const _: () = assert!(MAX_SENDS <= MAX_UNCONFIRMED);

/// The lengths of a frame, and the number of its body's pieces.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub head: usize,
    pub body: u64,
    pub pieces: usize,
}

/// The lengths that decide whether a body is sent eagerly, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Thresholds {
    /// A body of at least this length is a *block*, which the peer reads.
    pub rendezvous_from: u64,
    /// A block of at most this length is sent eagerly if the connection has one block at a time.
    pub longest_lone: u64,
}

/// How the body of a frame travels, or its head if it has no body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Copied,
    Eager,
    Direct,
    Rendezvous,
    Parts,
}

/// The event after which the peer's card no longer reads a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// UCX has ended the send with this token.
    Sent(u64),
    /// The receipt for the frame with this number has arrived.
    Receipt(u32),
    /// UCX has ended all parts of the frame with this number.
    Parts(u32),
}

pub enum Kept<R: Resources> {
    /// UCX cannot cancel a rendezvous, so its operation has the memory.
    ByUcx,
    Exposed(R::Exposed),
    List(R::List),
}

struct Record<R: Resources> {
    end: End,
    len: u64,
    kept: Kept<R>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unread {
    pub bodies: u32,
    pub bytes: u64,
}

/// Keeps the bodies of an ended connection for as long as the peer's card can read them.
///
/// Neither a close nor a flush says when that ends: an idle queue pair answers reads until a later progress destroys it, and a full one
/// cannot be stopped at all. But UCX ends an endpoint's unanswered rendezvous only after it has destroyed all of its queue pairs
/// (`ucp_ep_discard_lanes_callback`). So a sender starts one rendezvous that the peer never fetches, and that operation holds this.
pub type Anchor<M> = Rc<RefCell<Vec<M>>>;

enum Direct<M> {
    Impossible,
    /// No body has had a suitable length yet.
    Possible,
    /// The anchor has been sent. This state lasts if the peer declines.
    Asked(Anchor<M>),
    Agreed {
        anchor: Anchor<M>,
        longest: u64,
    },
}

pub struct Outbound<R: Resources> {
    thresholds: Thresholds,
    /// No message has arrived since the last block was sent. An eager block has no record, so only this shows that it is under way.
    is_unanswered: bool,
    /// The last block found no other one under way. The first block of a batch finds none either, but follows one that did.
    was_alone: bool,
    direct: Direct<R::Exposed>,
    /// Oldest first, and the sum of their lengths.
    records: VecDeque<Record<R>>,
    bytes: u64,
    /// The sends in progress that have no record, because nobody reads their memory from afar.
    messages: u32,
}

impl<R: Resources> Outbound<R> {
    pub fn new(thresholds: Thresholds, may_expose: bool) -> Self {
        let direct = if may_expose { Direct::Possible } else { Direct::Impossible };
        let records = VecDeque::new();
        Self { thresholds, is_unanswered: false, was_alone: true, direct, records, bytes: 0, messages: 0 }
    }

    /// No longer body is sent eagerly.
    pub fn longest_eager(&self) -> u64 {
        self.thresholds.rendezvous_from.max(self.thresholds.longest_lone)
    }

    #[inline]
    pub fn sends(&self) -> u32 {
        self.messages + self.records.len() as u32
    }

    #[inline]
    pub fn unread(&self) -> Unread {
        Unread { bodies: self.records.len() as u32, bytes: self.bytes }
    }

    /// `can_expose` is asked only if the frame's length suits a direct read.
    #[inline]
    pub fn way(&self, Shape { head, body, pieces }: Shape, can_expose: impl FnOnce() -> bool) -> Way {
        if head as u64 + body <= SMALL {
            return Way::Copied;
        }
        let Thresholds { rendezvous_from, longest_lone } = self.thresholds;
        let is_short = rendezvous_from > if body == 0 { head as u64 } else { body };
        if is_short || ((1..=longest_lone).contains(&body) && self.was_alone && !self.has_block()) {
            return Way::Eager;
        }

        match self.direct {
            Direct::Agreed { longest, .. } if LENGTHS.contains(&body) && body <= longest && can_expose() => Way::Direct,
            _ if pieces > 1 && body > JOINED as u64 => Way::Parts,
            _ => Way::Rendezvous,
        }
    }

    /// Returns true if a block is under way.
    #[inline]
    fn has_block(&self) -> bool {
        self.is_unanswered || !self.records.is_empty()
    }

    /// Notes a frame whose [way](Self::way) has just been chosen.
    #[inline]
    pub fn on_frame(&mut self, Shape { body, .. }: Shape) {
        if body >= self.thresholds.rendezvous_from {
            self.was_alone = !self.has_block();
            self.is_unanswered = true;
        }
    }

    /// Notes that a message of the peer has arrived.
    #[inline]
    pub fn on_heard(&mut self) {
        self.is_unanswered = false;
    }

    /// Returns an anchor to send, before the first rendezvous whose body of `len` bytes could have been read directly.
    #[inline]
    pub fn ask_for_direct(&mut self, len: u64) -> Option<Anchor<R::Exposed>> {
        if !matches!(self.direct, Direct::Possible) || !LENGTHS.contains(&len) {
            return None;
        }

        let anchor = Anchor::default();
        self.direct = Direct::Asked(anchor.clone());
        Some(anchor)
    }

    /// # Errors
    /// The offer answers no anchor.
    #[cold]
    pub fn on_offer(&mut self, longest: u32) -> Result<()> {
        let Direct::Asked(anchor) = &self.direct else {
            return Err(Error::new(ErrorKind::Protocol, "the peer offers direct reads that were not asked for"));
        };
        self.direct = Direct::Agreed { anchor: anchor.clone(), longest: longest.into() };
        Ok(())
    }

    /// Counts an eager message that UCX ends later.
    #[inline]
    pub fn on_message(&mut self) {
        self.messages += 1;
    }

    #[inline]
    pub fn on_message_sent(&mut self) {
        self.messages -= 1;
    }

    #[inline]
    pub fn announce(&mut self, end: End, len: u64, kept: Kept<R>) {
        self.bytes += len;
        self.records.push_back(Record { end, len, kept });
    }

    pub fn list(&mut self, seq: u32) -> Option<&mut R::List> {
        let record = self.records.iter_mut().find(|record| record.end == End::Parts(seq))?;
        if let Kept::List(list) = &mut record.kept { Some(list) } else { None }
    }

    /// Ends the record that has waited for this event, if there is one. This is the only way in which an announced body leaves.
    #[inline(always)]
    pub fn release(&mut self, end: End) -> Option<Kept<R>> {
        // Most reads end in their order.
        if self.records.front()?.end != end {
            let at = self.records.iter().position(|record| record.end == end)?;
            move_to_front(&mut self.records, at);
        }

        let record = self.records.pop_front()?;
        self.bytes -= record.len;
        Some(record.kept)
    }

    /// Leaves all exposed memory to the anchor, and gives the rest of each list to `give_up`.
    pub fn close(&mut self, mut give_up: impl FnMut(R::List)) {
        let direct = mem::replace(&mut self.direct, Direct::Impossible);
        let mut lists = Vec::new();
        for record in self.records.drain(..) {
            match (record.kept, &direct) {
                (Kept::Exposed(memory), Direct::Agreed { anchor, .. }) => anchor.borrow_mut().push(memory),
                (Kept::Exposed(_), _) => unreachable!("memory is exposed only after an offer"),
                (Kept::List(list), _) => lists.push(list),
                (Kept::ByUcx, _) => self.messages += 1,
            }
        }

        // These run code of the application, whose panic must not free what is exposed.
        self.bytes = 0;
        lists.into_iter().for_each(&mut give_up);
    }
}

impl<R: Resources> Drop for Outbound<R> {
    fn drop(&mut self) {
        self.close(drop);
    }
}
