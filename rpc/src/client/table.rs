//! The attempts in flight on one connection. Callers enter them, and the connection's reader completes them.
//!
//! An attempt leaves the table exactly once, under its lock, whichever comes first: its response, its caller giving up, or the end
//! of the connection. Whoever takes it out gets its [`MailSender`].
//!
//! The table has a lock because a call may be polled or dropped on any thread. The reader takes it once for each batch
//! of answers, which is faster than a lock-free table, whose slots would move between cores one by one.

use std::collections::BTreeSet;
use std::task::Waker;
use std::time::{Duration, Instant};

use ucrpc_transport::__private::{gate::Gate, outage::ClientRules};

use super::credentials::Credentials;
use super::deadlines::{Deadlines, Timer};
use super::mailbox::MailSender;
use super::send_queue::SendQueue;
use super::stall::Stall;
use crate::moves::fill;
use crate::{Code, Status};

/// The low bits of a correlation id are a place in the table. The bits above count the attempts.
const PLACE_BITS: u32 = 20;

/// Attempts in flight on one connection.
const MAX_CALLS: usize = 1 << PLACE_BITS;

/// The number of attempts from which the ids begin again. They have room for twice as many.
const RENUMBER_FROM: u64 = 1 << (62 - PLACE_BITS);

/// With this many attempts in flight, only one in so many is a sample of the latency. Each sample writes to memory that all callers share.
const SAMPLE_ONE_IN: usize = 8;

#[derive(Default)]
struct Slot {
    id: i64,
    /// `None` while the place is free.
    mailbox: Option<MailSender>,
    /// When its caller wants to be woken if nothing arrives.
    timer: Timer,
    /// While the place is free: the next free one, or the length of the table.
    next_free: usize,
    /// The last id in this place of which the server has said that its handler runs.
    running: i64,
    /// The last id in this place whose request took a side connection.
    on_side: i64,
}

impl AsMut<Timer> for Slot {
    fn as_mut(&mut self) -> &mut Timer {
        &mut self.timer
    }
}

/// The fields that each attempt changes come first, and share a cache line with the table's lock.
#[derive(Default)]
#[repr(C)]
pub(super) struct CallTable {
    /// A free place, or the length of the table.
    first_free: usize,
    /// How many attempts have entered.
    entered: u64,
    /// Attempts without an answer.
    waiting: usize,
    /// The callers that the reader has woken with its last batch of answers, plus the attempts that have entered since. A
    /// lone caller makes it 2, because it counts as both.
    round: usize,
    slots: Vec<Slot>,
    /// No further attempt can enter.
    ended: bool,
    /// Attempts enter only while it is open.
    pub(super) gate: Gate,
    /// Those of the first request. Only attempts that have the same can enter.
    credentials: Option<Credentials>,
    /// How long the first request asks the server to wait through an outage, until that request has left.
    pub(super) first_terms: Option<Duration>,
    /// From then on, an attempt first checks that the server has not closed the connection.
    pub(super) check_at: Option<Instant>,
    pub(super) queue: SendQueue,
    deadlines: Deadlines,
    /// Attempts that were given up before it was known whether the server understands a cancel.
    uncancelled: Vec<i64>,
    pub(super) outage: ClientRules,
    /// While a transfer is stuck: the attempts whose callers would send them again.
    pub(super) movable: BTreeSet<i64>,
    /// The ids of the open byte streams, and of some that have ended.
    pub(super) byte_streams: Vec<i64>,
    pub(super) renewal: Renewal,
    pub(super) stall: Stall,
    /// The attempts that `entered` no longer counts.
    renumbered: u64,
}

/// The newest credentials that a connection knows of.
#[derive(Default)]
pub(super) struct Renewal {
    pub(super) credentials: Credentials,
    /// They have yet to join the send queue, because the server is not known to be ucrpc.
    pub(super) is_due: bool,
}

/// An attempt that has entered the table.
#[derive(Clone, Copy)]
pub(super) struct Entered {
    pub(super) id: i64,
    /// Attempts without an answer, including this one.
    pub(super) waiting: usize,
    /// Other callers were woken together with this one, or have sent since the last answer. More requests are then likely to follow.
    pub(super) has_company: bool,
    /// The request is the head of the channel's queue, which the reader is sending.
    pub(super) is_from_queue: bool,
    /// The request cannot go straight to the transport, because frames wait for room or the connection holds requests back.
    pub(super) must_queue: bool,
    /// The reader has to set its timer to an earlier time.
    pub(super) rearm: bool,
}

impl Entered {
    /// Returns true if the attempt's latency should count for the health of its server.
    #[inline]
    pub(super) fn is_sample(self) -> bool {
        self.waiting < SAMPLE_ONE_IN || ((self.id >> PLACE_BITS) as usize).is_multiple_of(SAMPLE_ONE_IN)
    }
}

/// Why an attempt cannot enter.
pub(super) enum Refusal {
    Ended,
    /// The connection has other credentials.
    Foreign,
    /// The table has [`MAX_CALLS`] attempts.
    Full,
}

#[cold]
pub(super) fn overcrowded() -> Status {
    let text = format!("more than {MAX_CALLS} calls on a connection: open more with `ChannelBuilder::connections`");
    Status::new(Code::EOVERCROWDED, text)
}

/// What a caller learns when it sets the timer of its attempt again.
pub(super) enum Rearmed {
    /// The time has come.
    Due,
    /// The reader has to set its own timer to an earlier time.
    Earlier,
    Later,
}

impl CallTable {
    #[inline(always)]
    pub(super) fn enter(
        &mut self,
        mailbox: MailSender,
        credentials: &Credentials,
        wake_at: Option<Instant>,
    ) -> Result<Entered, Refusal> {
        if self.ended || !self.gate.is_open() {
            return Err(Refusal::Ended);
        }
        if self.credentials.as_ref() != Some(credentials) && !self.adopt(credentials) {
            return Err(Refusal::Foreign);
        }
        let place = self.first_free;
        if place == self.slots.len() {
            self.add_slot()?;
        }
        // The id is positive, and no two of 2^42 attempts in a row share it.
        self.entered += 1;
        if self.entered > RENUMBER_FROM {
            self.renumber();
        }
        let number = (self.entered & ((1 << (63 - PLACE_BITS)) - 1)).max(1);
        let id = (number << PLACE_BITS | place as u64) as i64;
        let slot = &mut self.slots[place];
        slot.id = id;
        fill(&mut slot.mailbox, mailbox);
        self.first_free = slot.next_free;
        self.waiting += 1;
        let rearm = self.deadlines.set(&mut slot.timer, place, wake_at);
        self.round = self.round.max(1) + 1;
        let has_company = self.round > 2;
        let must_queue = self.queue.holds_up_requests() || self.outage.is_holding() || self.first_terms.is_some();
        Ok(Entered { id, waiting: self.waiting, has_company, is_from_queue: false, must_queue, rearm })
    }

    /// Notes the credentials of the connection's first request. Returns false if there has been one before.
    #[cold]
    pub(super) fn adopt(&mut self, credentials: &Credentials) -> bool {
        let is_first = self.credentials.is_none();
        if is_first {
            self.credentials = Some(credentials.clone());
            self.renewal = Renewal { credentials: credentials.clone(), is_due: false };
        }
        is_first
    }

    pub(super) fn has_other_than(&self, credentials: &Credentials) -> bool {
        self.credentials.as_ref().is_some_and(|own| own != credentials)
    }

    /// Lets the ids begin again, unless the send queue has requests, whose order is that of their ids. After twice
    /// [`RENUMBER_FROM`] attempts they wrap in any case, which takes a queue that has not been empty for weeks.
    #[cold]
    fn renumber(&mut self) {
        if self.queue.older_lane().is_none() {
            self.renumbered += std::mem::replace(&mut self.entered, 1) - 1;
        }
    }

    #[cold]
    fn add_slot(&mut self) -> Result<(), Refusal> {
        if self.slots.len() >= MAX_CALLS {
            return Err(Refusal::Full);
        }
        self.slots.push(Slot { next_free: self.slots.len() + 1, ..Slot::default() });
        Ok(())
    }

    fn place(id: i64) -> usize {
        id as usize & (MAX_CALLS - 1)
    }

    /// Notes that the server has said that it runs the handler of an attempt.
    pub(super) fn set_running(&mut self, id: i64) {
        if let Some(slot) = self.slots.get_mut(Self::place(id)).filter(|slot| slot.id == id) {
            slot.running = id;
        }
    }

    pub(super) fn is_running(&self, id: i64) -> bool {
        self.slots[Self::place(id)].running == id
    }

    pub(super) fn set_on_side(&mut self, id: i64) {
        if let Some(slot) = self.slots.get_mut(Self::place(id)).filter(|slot| slot.id == id) {
            slot.on_side = id;
        }
    }

    /// Lets the requests of at least `len` bytes that wait for the main connection take a side connection.
    pub(super) fn move_large(&mut self, len: u64) {
        self.queue.move_large(len).into_iter().for_each(|id| self.set_on_side(id));
    }

    pub(super) fn is_on_side(&self, id: i64) -> bool {
        self.slots[Self::place(id)].on_side == id
    }

    /// Takes out the attempt that waits under this id, if there is one.
    #[inline]
    pub(super) fn remove(&mut self, id: i64) -> Option<MailSender> {
        let place = Self::place(id);
        let slot = self.slots.get_mut(place).filter(|slot| slot.id == id)?;
        let mailbox = slot.mailbox.take()?;
        slot.timer.cancel();
        slot.next_free = std::mem::replace(&mut self.first_free, place);
        self.waiting -= 1;
        Some(mailbox)
    }

    /// The reader is about to wake this many callers, who are likely to make their next calls together.
    #[inline]
    pub(super) fn begin_round(&mut self, callers: usize) {
        self.round = callers;
    }

    /// Sets the timer of an attempt again, unless the attempt has left the table or its time has come.
    pub(super) fn rearm(&mut self, id: i64, wake_at: Option<Instant>) -> Rearmed {
        let place = Self::place(id);
        let slot = &mut self.slots[place];
        if slot.id != id || slot.mailbox.is_none() {
            return Rearmed::Later;
        }
        if !slot.timer.is_set() && wake_at.is_some_and(|at| at <= Instant::now()) {
            return Rearmed::Due;
        }
        if self.deadlines.set(&mut slot.timer, place, wake_at) { Rearmed::Earlier } else { Rearmed::Later }
    }

    /// Remembers to cancel an attempt if the server turns out to be ucrpc. A server that never answers cannot make us remember
    /// more than [`MAX_CALLS`].
    pub(super) fn cancel_later(&mut self, id: i64) {
        if self.uncancelled.len() < MAX_CALLS {
            self.uncancelled.push(id);
        }
    }

    pub(super) fn take_uncancelled(&mut self) -> Vec<i64> {
        std::mem::take(&mut self.uncancelled)
    }

    /// When to call [`Self::expire`].
    pub(super) fn armed(&self) -> Option<Instant> {
        self.deadlines.armed()
    }

    /// Reminds the callers whose time has come, and returns their wakers.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Waker> {
        let due = self.deadlines.expire(now, &mut self.slots);
        due.into_iter().filter_map(|place| self.slots[place].mailbox.as_mut()?.remind()).collect()
    }

    /// Does the same for all callers.
    pub(super) fn remind_all(&mut self) -> Vec<Waker> {
        self.slots.iter_mut().filter_map(|slot| slot.mailbox.as_mut()?.remind()).collect()
    }

    /// Takes out all attempts. No further one can enter.
    pub(super) fn end(&mut self) -> Vec<MailSender> {
        self.waiting = 0;
        self.deadlines = Deadlines::default();
        self.ended = true;
        self.slots.iter_mut().filter_map(|slot| slot.mailbox.take()).collect()
    }

    /// Ends the table if no attempt waits. Returns whether it has ended.
    pub(super) fn end_if_idle(&mut self) -> bool {
        self.ended |= self.waiting == 0;
        self.ended
    }

    /// Lets no further attempt enter.
    pub(super) fn close(&mut self) {
        self.ended = true;
    }

    pub(super) fn are_all_movable(&self) -> bool {
        let is_movable = |slot: &Slot| slot.mailbox.is_none() || self.movable.contains(&slot.id);
        self.movable.len() >= self.waiting && self.slots.iter().all(is_movable)
    }

    /// How many attempts have entered.
    pub(super) fn admitted(&self) -> u64 {
        self.renumbered + self.entered
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::mailbox::Mailbox;
    use crate::client::send_queue::Lane;

    fn enter(table: &mut CallTable) -> Option<i64> {
        table.gate.open();
        table.enter(Mailbox::default().open().0, &Credentials::default(), None).ok().map(|entered| entered.id)
    }

    #[test]
    fn a_table_that_ends_while_idle_takes_no_more_attempts() {
        let mut table = CallTable::default();
        let id = enter(&mut table).expect("a place");
        assert!(!table.end_if_idle(), "an attempt waits");
        assert!(table.remove(id).is_some() && table.end_if_idle());
        assert_eq!(enter(&mut table), None);
    }

    #[test]
    fn queued_requests_keep_their_order_where_the_ids_begin_again() {
        for (first, keeps_one) in
            [(RENUMBER_FROM - 5, false), (RENUMBER_FROM - 5, true), (2 * RENUMBER_FROM - 3, false)]
        {
            let mut table = CallTable { entered: first, ..CallTable::default() };
            let mut queued = std::collections::VecDeque::new();
            for _ in 0..10 {
                for _ in 0..3 {
                    queued.push_back(enter(&mut table).expect("a place"));
                    table.queue.push(Lane::Main, queued[queued.len() - 1], (&b"request"[..]).into());
                }
                while queued.len() > usize::from(keeps_one) {
                    let (id, _) = table.queue.next(Lane::Main).expect("a request");
                    assert_eq!(Some(id), queued.pop_front());
                    table.queue.after_sending(Lane::Main, id, None);
                }
            }
            assert_eq!(table.entered < RENUMBER_FROM, !keeps_one);
        }
    }

    #[test]
    fn an_attempt_leaves_once_and_its_id_does_not_name_the_next_one_in_its_place() {
        let mut table = CallTable::default();
        let mut random = fastrand::Rng::with_seed(1);
        let mut waiting = Vec::new();
        for _ in 0..10_000 {
            waiting.extend(enter(&mut table));
            while waiting.len() > random.usize(..50) {
                let id = waiting.swap_remove(random.usize(..waiting.len()));
                assert!(table.remove(id).is_some() && table.remove(id).is_none());
                let next = enter(&mut table).expect("a place");
                assert!(table.remove(id).is_none() && table.remove(next).is_some());
            }
            assert_eq!(table.waiting(), waiting.len());
        }
        assert!(table.slots.len() <= 50, "places are used again");
        assert_eq!(table.end().len(), waiting.len());
    }
}
