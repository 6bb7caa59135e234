//! The attempts in flight on one connection. Callers enter them, and the connection's reader completes them.
//!
//! An attempt leaves the table exactly once, whichever comes first: its response, its caller giving up, or the end of the connection.
//! Whoever takes it out gets its [`MailSender`]. A reader does so without the lock, so it never waits for a caller. The next holder of
//! the lock then frees the attempt's place.

use std::num::NonZeroU64;
use std::task::Waker;
use std::time::Instant;

use crossbeam_utils::CachePadded;
use ucrpc_transport::__private::{MAX_SLOTS, PLACE_BITS, SlotOwner, SlotTaker, place_of, slots};
use ucrpc_transport::lock::{Mutex, MutexGuard};

use super::deadlines::{Deadlines, Timer};
use super::mailbox::MailSender;
use super::send_queue::{Lane, SendQueue};
use crate::{Code, Status};

/// Attempts in flight on one connection.
const MAX_CALLS: usize = MAX_SLOTS;

/// With this many attempts in flight, only one in so many is a sample of the latency. Each sample writes to memory that all callers share.
const SAMPLE_ONE_IN: usize = 8;

#[derive(Default)]
struct Slot {
    /// That of the last attempt in this place. The low bits of an id are the place, and the bits above count the attempts.
    id: i64,
    /// When its caller wants to be woken if nothing arrives.
    timer: Timer,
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

/// The table of a connection.
pub(super) struct Calls {
    mailboxes: SlotTaker<MailSender>,
    /// The padding also keeps the count of the connection's `Arc` away from its other fields, which calls only read.
    table: CachePadded<Mutex<CallTable>>,
}

impl Default for Calls {
    fn default() -> Self {
        let (owner, taker) = slots();
        let table = CallTable {
            mailboxes: owner,
            entered: 0,
            waiting: 0,
            slots: Vec::new(),
            ended: false,
            queue: SendQueue::default(),
            deadlines: Deadlines::default(),
            uncancelled: Vec::new(),
        };
        Self { mailboxes: taker, table: Mutex::new(table).into() }
    }
}

impl Calls {
    /// Locks the table. A reader whose answer it does not show yet sees what this thread has done before.
    pub(super) fn lock(&self) -> MutexGuard<'_, CallTable> {
        let mut table = self.table.lock();
        table.reclaim();
        table
    }

    /// Enters an attempt.
    #[inline(always)]
    pub(super) fn enter(&self, mailbox: MailSender, wake_at: Option<Instant>) -> Result<Entered, Refusal> {
        self.table.lock().enter(mailbox, wake_at)
    }

    /// Takes out the attempt that waits under this id, if there is one.
    #[inline(always)]
    pub(super) fn take(&self, id: i64) -> Option<MailSender> {
        self.mailboxes.take(id as u64).or_else(|| self.take_after_reminders(id))
    }

    #[cold]
    fn take_after_reminders(&self, id: i64) -> Option<MailSender> {
        self.lock().remove(id)
    }
}

/// Why an attempt cannot enter.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Ended,
    Full,
}

#[cold]
pub(super) fn overcrowded() -> Status {
    let text = format!("more than {MAX_CALLS} calls on a connection: open more with `ChannelBuilder::connections`");
    Status::new(Code::EOVERCROWDED, text)
}

/// The fields that each attempt changes come first, and share a cache line with the table's lock.
#[repr(C)]
pub(super) struct CallTable {
    mailboxes: SlotOwner<MailSender>,
    /// How many attempts have entered.
    entered: u64,
    /// Attempts without an answer.
    waiting: usize,
    slots: Vec<Slot>,
    /// No further attempt can enter.
    ended: bool,
    pub(super) queue: SendQueue,
    deadlines: Deadlines,
    /// Attempts that were given up before it was known whether the server understands a cancel.
    uncancelled: Vec<i64>,
}

/// An attempt that has entered the table.
#[derive(Clone, Copy)]
pub(super) struct Entered {
    pub(super) id: i64,
    /// Attempts without an answer, including this one.
    pub(super) waiting: usize,
    /// Frames wait for room in the transport, and the request must not overtake them.
    pub(super) must_queue: bool,
    /// The reader has to set its timer to an earlier time.
    pub(super) rearm: bool,
}

impl Entered {
    /// Returns true if the attempt's latency should count for the health of its server.
    #[inline]
    pub(super) fn is_sample(self) -> bool {
        self.waiting < SAMPLE_ONE_IN || (self.id >> PLACE_BITS) as usize % SAMPLE_ONE_IN == 0
    }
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
    fn enter(&mut self, mailbox: MailSender, wake_at: Option<Instant>) -> Result<Entered, Refusal> {
        if self.mailboxes.has_returned() {
            self.reclaim();
        }
        if self.ended {
            return Err(Refusal::Ended);
        }
        if !self.mailboxes.reserve() {
            return Err(Refusal::Full);
        }
        // The id is positive, and no two of 2^43 attempts in a row share it.
        self.entered += 1;
        let number = NonZeroU64::new(self.entered % (1 << (63 - PLACE_BITS))).unwrap_or(NonZeroU64::MIN);
        let id = self.mailboxes.put(number, mailbox) as i64;
        let place = Self::place(id);
        if place >= self.slots.len() {
            self.add_slot(place);
        }
        let slot = &mut self.slots[place];
        slot.id = id;
        self.waiting += 1;
        let rearm = self.deadlines.set(&mut slot.timer, place, wake_at);
        Ok(Entered { id, waiting: self.waiting, must_queue: self.queue.has_frames(Lane::Main), rearm })
    }

    #[cold]
    fn add_slot(&mut self, place: usize) {
        self.slots.resize_with(place + 1, Slot::default);
    }

    /// Frees the places of the attempts that have left.
    #[inline(never)]
    fn reclaim(&mut self) {
        self.mailboxes.reclaim(|place| {
            self.slots[place].timer.cancel();
            self.waiting -= 1;
        });
    }

    #[inline]
    fn place(id: i64) -> usize {
        place_of(id as u64)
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
    pub(super) fn remove(&mut self, id: i64) -> Option<MailSender> {
        let mailbox = self.mailboxes.take(id as u64);
        self.reclaim();
        mailbox
    }

    /// Sets the timer of an attempt again, unless the attempt has left the table or its time has come.
    pub(super) fn rearm(&mut self, id: i64, wake_at: Option<Instant>) -> Rearmed {
        let place = Self::place(id);
        let slot = &mut self.slots[place];
        if self.mailboxes.visit(id as u64, |_| ()).is_none() {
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
        due.into_iter().filter_map(|place| self.remind(place)).collect()
    }

    /// Does the same for all callers.
    pub(super) fn remind_all(&mut self) -> Vec<Waker> {
        (0..self.slots.len()).filter_map(|place| self.remind(place)).collect()
    }

    fn remind(&mut self, place: usize) -> Option<Waker> {
        self.mailboxes.visit(self.slots[place].id as u64, MailSender::remind)?
    }

    /// Takes out all attempts. No further one can enter.
    pub(super) fn end(&mut self) -> Vec<MailSender> {
        self.deadlines = Deadlines::default();
        self.ended = true;
        (0..self.slots.len()).filter_map(|place| self.remove(self.slots[place].id)).collect()
    }

    /// Ends the table if no attempt waits. Returns whether it has ended.
    pub(super) fn end_if_idle(&mut self) -> bool {
        self.ended |= self.waiting == 0;
        self.ended
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::mailbox::Mailbox;

    fn enter(table: &mut CallTable) -> Option<i64> {
        table.enter(Mailbox::default().open().0, None).ok().map(|entered| entered.id)
    }

    #[test]
    fn a_table_that_ends_while_idle_takes_no_more_attempts() {
        let calls = Calls::default();
        let mut table = calls.lock();
        let id = enter(&mut table).expect("a place");
        assert!(!table.end_if_idle(), "an attempt waits");
        assert!(table.remove(id).is_some() && table.end_if_idle());
        assert_eq!(enter(&mut table), None);
    }

    #[test]
    fn a_reader_does_not_wait_for_the_lock_and_its_attempt_has_no_timer_afterwards() {
        let calls = Calls::default();
        let now = Instant::now();
        let id = calls.enter(Mailbox::default().open().0, Some(now)).unwrap().id;
        let held = calls.lock();
        assert!(calls.take(id).is_some());
        drop(held);
        assert!(calls.take(id).is_none());
        let mut table = calls.lock();
        assert!(!table.slots[0].timer.is_set() && table.end_if_idle());
    }

    #[test]
    fn an_attempt_leaves_once_and_its_id_does_not_name_the_next_one_in_its_place() {
        let calls = Calls::default();
        let mut table = calls.lock();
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
