//! The attempts in flight on one connection. Callers enter them, and the connection's reader completes them.
//!
//! Under one lock, an attempt is in exactly one state: waiting, done, or gone. So it ends exactly once, whichever comes
//! first: its response, its caller giving up, or the end of the connection.

use std::task::{Context, Waker};
use std::time::Instant;

use bytes::Bytes;

use super::send_queue::{Lane, SendQueue};
use crate::alarm::Deadlines;
use crate::call::Decoded;
use crate::{Code, Status};

/// The low bits of a correlation id are a place in the table. The bits above count the attempts.
const PLACE_BITS: u32 = 20;

/// Attempts in flight on one connection.
const MAX_CALLS: usize = 1 << PLACE_BITS;

/// The answer to an attempt.
#[derive(Debug)]
pub(super) enum Answer {
    /// Decoded by the reader.
    Decoded(Result<Decoded, Status>),
    /// A head and a body, compressed or with a checksum. The caller decodes them on its own thread.
    Packed(Bytes, Bytes),
    /// The connection ended.
    Lost(Status),
}

#[derive(Default)]
struct Slot {
    /// 0 while the place is free.
    id: i64,
    waker: Option<Waker>,
    /// When its caller wants to be woken if nothing arrives. The timer clears the time when it has come.
    wake_at: Option<Instant>,
    answer: Option<Answer>,
    /// Bytes of the frame that brought the answer.
    bytes: u64,
    /// The last id in this place of which the server has said that its handler runs.
    running: i64,
    /// The last id in this place whose request took a side connection.
    on_side: i64,
}

impl Slot {
    #[inline]
    fn is_waiting(&self) -> bool {
        self.id != 0 && self.answer.is_none()
    }
}

#[derive(Default)]
pub(super) struct CallTable {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// How many attempts have entered.
    entered: u64,
    /// Attempts without an answer.
    waiting: usize,
    pub(super) queue: SendQueue,
    /// Attempts that were given up before it was known whether the server understands a cancel.
    uncancelled: Vec<i64>,
    deadlines: Deadlines,
    /// No further attempt can enter.
    ended: bool,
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

/// What a look at an attempt finds.
pub(super) enum Polled {
    Answer(Answer, u64),
    /// The time to be woken has come without an answer.
    Due,
    Pending {
        /// The reader has to set its timer to an earlier time.
        rearm: bool,
    },
}

#[inline]
fn register(waker: &mut Option<Waker>, cx: &Context<'_>) {
    match waker {
        Some(waker) => waker.clone_from(cx.waker()),
        None => *waker = Some(cx.waker().clone()),
    }
}

impl CallTable {
    /// Enters an attempt, unless the table has ended. Fails if there are [`MAX_CALLS`] attempts.
    #[inline(always)]
    pub(super) fn enter(&mut self, wake_at: Option<Instant>) -> Result<Option<Entered>, Status> {
        if self.ended {
            return Ok(None);
        }
        let place = match self.free.pop() {
            Some(place) => place as usize,
            None => self.add_slot()?,
        };
        // The id is positive, and no two of 2^43 attempts in a row share it.
        self.entered += 1;
        let number = (self.entered & ((1 << (63 - PLACE_BITS)) - 1)).max(1);
        let id = (number << PLACE_BITS | place as u64) as i64;
        let slot = &mut self.slots[place];
        (slot.id, slot.wake_at) = (id, wake_at);
        self.waiting += 1;
        let must_queue = self.queue.has_frames(Lane::Main);
        Ok(Some(Entered { id, waiting: self.waiting, must_queue, rearm: self.arm(place, wake_at) }))
    }

    #[cold]
    fn add_slot(&mut self) -> Result<usize, Status> {
        if self.slots.len() >= MAX_CALLS {
            let text =
                format!("more than {MAX_CALLS} calls on a connection: open more with `ChannelBuilder::connections`");
            return Err(Status::new(Code::EOVERCROWDED, text));
        }
        self.slots.push(Slot::default());
        Ok(self.slots.len() - 1)
    }

    #[inline]
    fn arm(&mut self, place: usize, at: Option<Instant>) -> bool {
        at.is_some_and(|at| self.deadlines.add(at, place))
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
        self.slots[Self::place(id)].on_side = id;
    }

    /// Lets the requests of at least `len` bytes that wait for the main connection take a side connection.
    pub(super) fn move_large(&mut self, len: u64) {
        self.queue.move_large(len).into_iter().for_each(|id| self.set_on_side(id));
    }

    pub(super) fn is_on_side(&self, id: i64) -> bool {
        self.slots[Self::place(id)].on_side == id
    }

    /// Completes the attempt that waits for this id. Returns the waker of its caller, and where to put the answer.
    #[inline]
    pub(super) fn complete(&mut self, id: i64, bytes: u64) -> Option<(Option<Waker>, &mut Option<Answer>)> {
        let slot = self.slots.get_mut(Self::place(id)).filter(|slot| slot.id == id && slot.is_waiting())?;
        slot.bytes = bytes;
        self.waiting -= 1;
        Some((slot.waker.take(), &mut slot.answer))
    }

    /// Returns true if an attempt has no answer yet. Its caller is running, and so need not be woken.
    #[inline]
    pub(super) fn is_awaited_in_place(&mut self, id: i64) -> bool {
        let slot = &mut self.slots[Self::place(id)];
        slot.waker = None;
        slot.is_waiting()
    }

    /// Takes out an attempt's answer, or registers its caller, to be woken at `wake_at` at the latest.
    #[inline]
    pub(super) fn poll(&mut self, id: i64, wake_at: Option<Instant>, cx: &Context<'_>) -> Polled {
        let slot = &mut self.slots[Self::place(id)];
        if let Some(answer) = slot.answer.take() {
            self.free.push(Self::place(std::mem::take(&mut slot.id)) as u32);
            return Polled::Answer(answer, slot.bytes);
        }
        register(&mut slot.waker, cx);
        if slot.wake_at.is_none() && wake_at.is_some_and(|at| at <= Instant::now()) {
            return Polled::Due;
        }
        let is_new = std::mem::replace(&mut slot.wake_at, wake_at) != wake_at;
        Polled::Pending { rearm: is_new && self.arm(Self::place(id), wake_at) }
    }

    /// Removes an attempt whose caller has given up. True if the answer had not arrived.
    pub(super) fn leave(&mut self, id: i64) -> bool {
        let Some(slot) = self.slots.get_mut(Self::place(id)).filter(|slot| slot.id == id) else { return false };
        // This drops what the slot held, under the lock. Nothing in it takes the same lock.
        let was_waiting = std::mem::take(slot).is_waiting();
        self.free.push(Self::place(id) as u32);
        self.waiting -= usize::from(was_waiting);
        was_waiting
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

    /// Returns the wakers of callers whose time has come.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Waker> {
        let mut due = Vec::new();
        self.deadlines.expire(now, |place, at| {
            let slot = &mut self.slots[place];
            if slot.wake_at.take_if(|wake_at| *wake_at == at).is_some() {
                due.extend(slot.waker.take());
            }
        });
        due
    }

    /// Takes the wakers of all callers that wait.
    pub(super) fn take_wakers(&mut self) -> Vec<Waker> {
        self.slots.iter_mut().filter(|slot| slot.is_waiting()).filter_map(|slot| slot.waker.take()).collect()
    }

    /// Ends the table. Every waiting attempt is lost, and no further one can enter.
    pub(super) fn end(&mut self, status: Status) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for slot in self.slots.iter_mut().filter(|slot| slot.is_waiting()) {
            wakers.extend(slot.waker.take());
            (slot.answer, slot.bytes) = (Some(Answer::Lost(status.clone())), 0);
        }
        self.waiting = 0;
        self.deadlines = Deadlines::default();
        self.ended = true;
        wakers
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

    #[test]
    fn a_table_that_ends_while_idle_takes_no_more_attempts() {
        let mut table = CallTable::default();
        let Entered { id, .. } = table.enter(None).unwrap().expect("a place");
        assert!(!table.end_if_idle(), "an attempt waits");
        assert!(table.leave(id) && table.end_if_idle());
        assert!(matches!(table.enter(None), Ok(None)));
    }
}
