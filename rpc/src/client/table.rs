//! The attempts in flight on one connection. Callers enter them, and the connection's reader completes them.
//!
//! Under one lock, an attempt is in exactly one state: waiting, done, or gone. So it ends exactly once, whichever comes
//! first: its response, its caller giving up, or the end of the connection.

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use ucrpc_transport::Frame;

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
    /// A message and nothing else.
    Plain(Bytes),
    /// Decoded by the reader.
    Decoded(Result<Decoded, Status>),
    /// Compressed or with a checksum. The caller decodes it on its own thread.
    Packed(Frame),
    /// The same, received inside a stream.
    PackedBytes(Bytes),
    /// The connection ended.
    Lost(Status),
}

enum Slot {
    /// The next free place.
    Free(usize),
    Waiting {
        id: i64,
        waker: Option<Waker>,
        /// When its caller wants to be woken if nothing arrives.
        wake_at: Option<Instant>,
    },
    Done {
        id: i64,
        answer: Answer,
        /// Bytes of the frame that brought it.
        bytes: u64,
    },
}

impl Slot {
    /// Replaces a slot that owns nothing. An assignment would call its destructor all the same.
    #[inline(always)]
    fn fill(&mut self, with: Self) {
        std::mem::forget(std::mem::replace(self, with));
    }
}

pub(super) struct CallTable {
    slots: Vec<Slot>,
    free: usize,
    /// How many attempts have entered.
    entered: u64,
    /// Attempts without an answer.
    waiting: usize,
    /// Requests that wait for room in the transport. Ids grow, so the first has waited longest. The connection's reader sends
    /// them in this order. If each caller tried by itself, the last to be woken would never find room. And if they took
    /// turns, a caller that does not poll its call would hold up the others.
    line: BTreeMap<i64, Frame>,
    deadlines: Deadlines,
    /// No further attempt can enter.
    ended: bool,
}

/// An attempt that has entered the table.
pub(super) struct Entered {
    pub(super) id: i64,
    /// The reader has to set its timer to an earlier time.
    pub(super) rearm: bool,
}

/// Why an attempt can't enter.
#[derive(Debug)]
pub(super) enum Refused {
    /// The connection is ending.
    Ended,
    /// There are [`MAX_CALLS`] attempts.
    Full(Status),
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

const NO_FREE: usize = usize::MAX;

impl CallTable {
    pub(super) fn new() -> Self {
        Self {
            slots: Vec::new(),
            free: NO_FREE,
            entered: 0,
            waiting: 0,
            line: BTreeMap::new(),
            deadlines: Deadlines::default(),
            ended: false,
        }
    }

    /// Enters an attempt.
    #[inline(always)]
    pub(super) fn enter(&mut self, wake_at: Option<Instant>) -> Result<Entered, Refused> {
        if self.ended {
            return Err(Refused::Ended);
        }
        let place = match self.free {
            NO_FREE if self.slots.len() >= MAX_CALLS => {
                let text = format!("more than {MAX_CALLS} calls on a connection");
                return Err(Refused::Full(Status::new(Code::EOVERCROWDED, text)));
            }
            NO_FREE => {
                self.slots.push(Slot::Free(NO_FREE));
                self.slots.len() - 1
            }
            place => place,
        };
        // The id is positive, and no two of 2^43 attempts in a row share it.
        self.entered += 1;
        let number = (self.entered & ((1 << (63 - PLACE_BITS)) - 1)).max(1);
        let id = (number << PLACE_BITS | place as u64) as i64;
        if let slot @ &mut Slot::Free(next) = &mut self.slots[place] {
            self.free = next;
            slot.fill(Slot::Waiting { id, waker: None, wake_at });
        }
        self.waiting += 1;
        Ok(Entered { id, rearm: self.arm(place, wake_at) })
    }

    #[inline]
    fn arm(&mut self, place: usize, at: Option<Instant>) -> bool {
        at.is_some_and(|at| self.deadlines.add(at, place))
    }

    fn place(id: i64) -> usize {
        id as usize & (MAX_CALLS - 1)
    }

    /// Whether an attempt waits for this id.
    fn is_waiting(&self, id: i64) -> bool {
        matches!(self.slots.get(Self::place(id)), Some(Slot::Waiting { id: own, .. }) if *own == id)
    }

    /// Completes an attempt and returns the waker of its caller. If no attempt waits for this id, the answer comes
    /// back.
    #[inline(always)]
    pub(super) fn complete(&mut self, id: i64, answer: Answer, bytes: u64) -> Result<Option<Waker>, Answer> {
        let Some(slot) = self.slots.get_mut(Self::place(id)) else { return Err(answer) };
        let waker = match slot {
            Slot::Waiting { id: own, waker, .. } if *own == id => waker.take(),
            _ => return Err(answer),
        };
        slot.fill(Slot::Done { id, answer, bytes });
        self.waiting -= 1;
        Ok(waker)
    }

    /// Takes out a plain answer with the bytes of its frame, or registers the caller. `None` if [`Self::poll`] has other news.
    #[inline(always)]
    pub(super) fn poll_plain(&mut self, id: i64, has_deadline: bool, cx: &Context<'_>) -> Poll<Option<(Bytes, u64)>> {
        let slot = &mut self.slots[Self::place(id)];
        match slot {
            // The timer clears the time when it has come.
            Slot::Waiting { waker, wake_at, .. } if wake_at.is_some() == has_deadline => {
                register(waker, cx);
                Poll::Pending
            }
            Slot::Done { answer: Answer::Plain(message), bytes, .. } => {
                let answer = (std::mem::take(message), *bytes);
                slot.fill(Slot::Free(std::mem::replace(&mut self.free, Self::place(id))));
                Poll::Ready(Some(answer))
            }
            _ => Poll::Ready(None),
        }
    }

    /// Takes out an attempt's answer, or registers its caller, to be woken at `wake_at` at the latest.
    #[inline]
    pub(super) fn poll(&mut self, id: i64, wake_at: Option<Instant>, cx: &Context<'_>) -> Polled {
        let place = Self::place(id);
        match &mut self.slots[place] {
            Slot::Waiting { id: own, waker, wake_at: at } if *own == id => {
                register(waker, cx);
                // The timer clears the time when it has come. Only then is it worth reading the clock.
                if let (None, Some(wake_at)) = (*at, wake_at) {
                    if wake_at <= Instant::now() {
                        return Polled::Due;
                    }
                }
                if *at == wake_at {
                    return Polled::Pending { rearm: false };
                }
                *at = wake_at;
                Polled::Pending { rearm: self.arm(place, wake_at) }
            }
            slot @ Slot::Done { .. } => {
                let before = std::mem::replace(slot, Slot::Free(self.free));
                self.free = place;
                match before {
                    Slot::Done { answer, bytes, .. } => Polled::Answer(answer, bytes),
                    Slot::Free(_) | Slot::Waiting { .. } => Polled::Pending { rearm: false },
                }
            }
            Slot::Free(_) | Slot::Waiting { .. } => Polled::Pending { rearm: false },
        }
    }

    /// Removes an attempt whose caller has given up. True if the answer had not arrived.
    pub(super) fn leave(&mut self, id: i64) -> bool {
        let place = Self::place(id);
        let was_waiting = match self.slots.get(place) {
            Some(Slot::Waiting { id: own, .. }) if *own == id => true,
            Some(Slot::Done { id: own, .. }) if *own == id => false,
            _ => return false,
        };
        // This drops what the slot held, under the lock. Nothing in it takes the same lock.
        self.slots[place] = Slot::Free(self.free);
        self.free = place;
        self.waiting -= usize::from(was_waiting);
        was_waiting
    }

    /// Whether there is a line of requests that wait for room in the transport. A new request then joins its end.
    pub(super) fn has_line(&self) -> bool {
        !self.line.is_empty()
    }

    pub(super) fn join_line(&mut self, id: i64, request: Frame) {
        self.line.insert(id, request);
    }

    /// Whether an attempt's request is still waiting to be sent.
    pub(super) fn is_in_line(&self, id: i64) -> bool {
        self.line.contains_key(&id)
    }

    /// Takes an attempt's request out of the line, if it has not been sent.
    pub(super) fn leave_line(&mut self, id: i64) -> Option<Frame> {
        self.line.remove(&id)
    }

    /// Takes the request that has waited longest.
    pub(super) fn next_in_line(&mut self) -> Option<(i64, Frame)> {
        self.line.pop_first()
    }

    /// Puts that request back, because there was no room. It comes back if its caller has given up meanwhile.
    pub(super) fn back_in_line(&mut self, id: i64, request: Frame) -> Option<Frame> {
        if !self.is_waiting(id) {
            return Some(request);
        }
        self.line.insert(id, request)
    }

    /// When to call [`Self::expire`].
    pub(super) fn armed(&self) -> Option<Instant> {
        self.deadlines.armed()
    }

    /// Returns the wakers of callers whose time has come.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Waker> {
        let mut due = Vec::new();
        self.deadlines.expire(now, |place, at| {
            if let Slot::Waiting { waker, wake_at, .. } = &mut self.slots[place] {
                if *wake_at == Some(at) {
                    *wake_at = None;
                    due.extend(waker.take());
                }
            }
        });
        due
    }

    /// Ends the table. Every waiting attempt is lost, and no further one can enter.
    pub(super) fn end(&mut self, status: Status) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for slot in &mut self.slots {
            if let Slot::Waiting { id, waker, .. } = slot {
                let (id, waker) = (*id, waker.take());
                wakers.extend(waker);
                *slot = Slot::Done { id, answer: Answer::Lost(status.clone()), bytes: 0 };
            }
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
        let mut table = CallTable::new();
        let Entered { id, .. } = table.enter(None).expect("a place");
        assert!(!table.end_if_idle(), "an attempt waits");
        assert!(table.leave(id) && table.end_if_idle());
        assert!(matches!(table.enter(None), Err(Refused::Ended)));
    }
}
