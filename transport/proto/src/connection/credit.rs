//! Credit limits how many DATA frames and bytes may be in flight in one direction of a connection.
//!
//! Each side grants a window in its hello. A frame uses credit when it is sent. The receiver returns that credit after
//! its application has consumed the frame: on a frame that goes the other way anyway, or in a frame of its own.
//!
//! # Why it can't deadlock
//!
//! The receiver may hold credit back while it amounts to less than a quarter of the window in messages *and* in bytes.
//! Otherwise every small message would cost a credit frame. But then a frame that does not fit into the remaining
//! window could wait forever: the sender would wait for credit, and the receiver for more to return.
//!
//! So the sender may exceed the window in bytes with one frame, if so little is in flight that the receiver may be
//! holding back all of it. The same rule allows a frame that is larger than the whole window: it is sent when (nearly)
//! nothing else is in flight. A small window therefore limits memory, and not the size of messages, which has its own
//! limit. At most the window is in flight, or a quarter of it and one frame.
//!
//! Both sides compute the quarter from the same window, so that fraction is part of the protocol.
//! If the window [grows](super::window), the quarter stays that of the hello.

use crate::wire::header::Credit;

/// A receiver may hold back less than this fraction of the window, in messages and in bytes: one quarter. Part of the protocol.
const HOLD_BACK_SHARE: u32 = 4;

/// This side returns credit after this fraction was consumed: one eighth. Returns are then rare compared with data.
const RETURN_SHARE: u32 = 8;

/// How a peer violated the rules of credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolViolation {
    /// The peer returned more credit than was in flight.
    #[error(
        "peer returned credit for {} messages and {} bytes with {} messages and {} bytes in flight",
        .returned.messages, .returned.bytes, .in_flight.messages, .in_flight.bytes
    )]
    ReturnedTooMuch {
        /// The credit that it returned.
        returned: Credit,
        /// The credit that was in flight.
        in_flight: Credit,
    },
    /// The peer sent more than its credit allowed.
    #[error(
        "peer sent {bytes} bytes beyond its credit of {} messages and {} bytes",
        .window.messages, .window.bytes
    )]
    Exceeded {
        /// Length of the frame that exceeded the credit, bytes.
        bytes: u64,
        /// The window that the peer was granted.
        window: Credit,
    },
}

/// The sender's half.
#[derive(Clone, Debug)]
pub struct SendCredit {
    granted: Credit,
    window: Credit,
    in_flight: Credit,
    may_be_kept: Credit,
}

impl SendCredit {
    /// Starts with the window that the peer granted. At least 1 message and 1 byte are assumed.
    pub fn new(window: Credit) -> Self {
        let window = at_least_one(window);
        Self { granted: window, window, in_flight: Credit::default(), may_be_kept: share(window, HOLD_BACK_SHARE) }
    }

    /// Takes credit for a frame of `bytes` (head and body). If there is not enough, returns `false` and changes
    /// nothing; try again after [`SendCredit::give`].
    ///
    /// A frame may exceed the window only while less than a quarter of it is in flight: see the module's documentation.
    #[inline]
    #[must_use = "a frame without credit must not be sent"]
    pub fn try_take(&mut self, bytes: u64) -> bool {
        let after = self.in_flight.bytes.saturating_add(bytes);
        let fits = after <= self.window.bytes && self.in_flight.messages < self.window.messages;
        let goes = fits || below(self.in_flight, self.may_be_kept);
        if goes {
            self.in_flight.messages += 1;
            self.in_flight.bytes = after;
        }
        goes
    }

    /// Takes credit that the peer has returned.
    ///
    /// # Errors
    /// Fails if the peer returned more than is in flight, or if bytes are left over without a message: the peer has
    /// miscounted.
    #[inline]
    pub fn give(&mut self, returned: Credit) -> Result<(), ProtocolViolation> {
        let in_flight = self.in_flight;
        match (in_flight.messages.checked_sub(returned.messages), in_flight.bytes.checked_sub(returned.bytes)) {
            (Some(messages), Some(bytes)) if messages != 0 || bytes == 0 => {
                self.in_flight = Credit { messages, bytes };
                Ok(())
            }
            _ => Err(ProtocolViolation::ReturnedTooMuch { returned, in_flight }),
        }
    }

    /// What was sent, and whose credit has not been returned.
    pub fn in_flight(&self) -> Credit {
        self.in_flight
    }

    /// The window that the peer granted.
    pub fn window(&self) -> Credit {
        self.window
    }

    /// The window of the peer's hello.
    pub(crate) fn granted(&self) -> Credit {
        self.granted
    }

    /// Sets the window to a multiple of that.
    pub(crate) fn scale(&mut self, scale: u64) {
        self.window = times(self.granted, scale);
    }
}

/// The receiver's half.
#[derive(Clone, Debug)]
pub struct RecvCredit {
    granted: Credit,
    window: Credit,
    /// Frames that have arrived and whose credit was not returned.
    outstanding: Credit,
    /// The part of them that was consumed. The next return covers it.
    consumed: Credit,
    /// Upper bound for the length of an outstanding frame.
    longest: u64,
    return_from: Credit,
    hold_back: Credit,
}

impl RecvCredit {
    /// Starts with the window that this side granted. At least 1 message and 1 byte are assumed.
    pub fn new(granted: Credit) -> Self {
        let window = at_least_one(granted);
        Self {
            granted: window,
            window,
            outstanding: Credit::default(),
            consumed: Credit::default(),
            longest: 0,
            return_from: share(window, RETURN_SHARE),
            hold_back: share(window, HOLD_BACK_SHARE),
        }
    }

    /// Counts a DATA frame of `bytes` when the peer announces it, before any memory is reserved for it. Frames may
    /// arrive out of order.
    ///
    /// # Errors
    /// Fails if the peer had no credit for the frame. A peer that follows the rules never causes this: of its
    /// outstanding frames, all but the last one sent were within a limit, and that one is no longer than the longest.
    #[inline]
    pub fn on_arrival(&mut self, bytes: u64) -> Result<(), ProtocolViolation> {
        let after = self.outstanding.bytes.saturating_add(bytes);
        let longest = self.longest.max(bytes);
        let fits = after <= self.window.bytes && self.outstanding.messages < self.window.messages;
        let others = Credit { messages: self.outstanding.messages, bytes: after - longest };
        if !fits && !below(others, self.hold_back) {
            return Err(ProtocolViolation::Exceeded { bytes, window: self.window });
        }
        self.outstanding.messages += 1;
        self.outstanding.bytes = after;
        self.longest = longest;
        Ok(())
    }

    /// Sets the window to a multiple of the first one.
    pub(crate) fn scale(&mut self, scale: u64) {
        self.window = times(self.granted, scale);
    }

    pub(crate) fn outstanding(&self) -> Credit {
        self.outstanding
    }

    /// What is left of the window.
    #[inline]
    pub fn room(&self) -> Credit {
        Credit {
            messages: self.window.messages.saturating_sub(self.outstanding.messages),
            bytes: self.window.bytes.saturating_sub(self.outstanding.bytes),
        }
    }

    /// Counts frames that fit into the [room](Self::room), of which none has more than `longest` bytes.
    #[inline]
    pub(crate) fn on_arrivals(&mut self, frames: Credit, longest: u64) {
        self.outstanding.messages += frames.messages;
        self.outstanding.bytes += frames.bytes;
        self.longest = self.longest.max(longest);
    }

    /// Counts a frame that has been consumed: taken by the application, refused or dropped. After this, call
    /// [`RecvCredit::take_return`] before the dispatcher sleeps.
    #[inline]
    pub fn on_consumed(&mut self, bytes: u64) {
        self.on_consumed_many(Credit { messages: 1, bytes });
    }

    /// Counts several frames at once, like [`RecvCredit::on_consumed`].
    #[inline]
    pub fn on_consumed_many(&mut self, frames: Credit) {
        let held = self.held();
        debug_assert!(frames.messages <= held.messages, "consumed a frame that never arrived");
        debug_assert!(frames.bytes <= held.bytes, "consumed more than arrived");
        // If this side miscounts, the peer must not be blamed for it.
        self.consumed.messages += frames.messages.min(held.messages);
        self.consumed.bytes += frames.bytes.min(held.bytes);
    }

    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        !below(self.consumed, self.return_from)
    }

    /// Takes the credit to return now, if it is worth it. It covers everything consumed since the last return.
    #[inline]
    #[must_use = "credit that is taken and not sent is lost"]
    pub fn take_return(&mut self) -> Option<Credit> {
        if !self.is_due() {
            return None;
        }
        let returned = std::mem::take(&mut self.consumed);
        self.outstanding.messages -= returned.messages;
        self.outstanding.bytes -= returned.bytes;
        self.longest = self.longest.min(self.outstanding.bytes);
        Some(returned)
    }

    /// Frames that have arrived and were not consumed.
    pub fn held(&self) -> Credit {
        Credit {
            messages: self.outstanding.messages - self.consumed.messages,
            bytes: self.outstanding.bytes - self.consumed.bytes,
        }
    }
}

fn at_least_one(window: Credit) -> Credit {
    Credit { messages: window.messages.max(1), bytes: window.bytes.max(1) }
}

fn times(window: Credit, scale: u64) -> Credit {
    Credit { messages: window.messages.saturating_mul(scale as u32), bytes: window.bytes.saturating_mul(scale) }
}

/// One part in `parts` of a window, but at least 1 message and 1 byte.
fn share(window: Credit, parts: u32) -> Credit {
    at_least_one(Credit { messages: window.messages / parts, bytes: window.bytes / u64::from(parts) })
}

/// Whether both messages and bytes are below the limit.
#[inline]
fn below(credit: Credit, limit: Credit) -> bool {
    credit.messages < limit.messages && credit.bytes < limit.bytes
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    fn credit(messages: u32, bytes: u64) -> Credit {
        Credit { messages, bytes }
    }

    #[test]
    fn the_window_limits_messages_and_bytes() {
        let mut send = SendCredit::new(credit(4, 100));
        assert!(send.try_take(40) && send.try_take(60));
        assert!(!send.try_take(1), "no bytes left");
        assert!(send.try_take(0) && send.try_take(0));
        assert!(!send.try_take(0), "no messages left");
        assert_eq!(send.in_flight(), credit(4, 100));
        send.give(credit(1, 40)).unwrap();
        assert!(send.try_take(40));
    }

    #[test]
    fn a_frame_larger_than_the_window_is_sent_alone() {
        let mut send = SendCredit::new(credit(100, 100));
        assert!(send.try_take(25));
        assert!(!send.try_take(1000), "a quarter is in flight");
        send.give(credit(1, 25)).unwrap();
        assert!(send.try_take(24));
        assert!(send.try_take(1000), "the peer may be keeping back 24");
        assert!(!send.try_take(0) && !send.try_take(1));
        assert_eq!(send.in_flight(), credit(2, 1024));
    }

    #[test]
    fn a_window_of_one_message_works() {
        let (mut send, mut recv) = (SendCredit::new(credit(1, 1)), RecvCredit::new(credit(1, 1)));
        for bytes in [0, 1, 1000, u64::MAX] {
            assert!(send.try_take(bytes) && !send.try_take(0));
            recv.on_arrival(bytes).unwrap();
            assert_eq!(recv.take_return(), None);
            recv.on_consumed(bytes);
            let back = recv.take_return().unwrap();
            assert_eq!(back, credit(1, bytes));
            send.give(back).unwrap();
        }
    }

    #[test]
    fn returning_too_much_credit_is_an_error() {
        let mut send = SendCredit::new(credit(10, 100));
        assert!(send.give(credit(1, 0)).is_err());
        assert!(send.give(credit(0, 1)).is_err());
        assert!(send.try_take(10) && send.try_take(0));
        assert!(send.give(credit(3, 0)).is_err());
        assert!(send.give(credit(1, 11)).is_err());
        assert!(send.give(credit(2, 9)).is_err(), "a byte without a message");
        assert_eq!(send.in_flight(), credit(2, 10), "a violation changes nothing");
        send.give(credit(1, 10)).unwrap();
        send.give(credit(1, 0)).unwrap();
    }

    #[test]
    fn sending_without_credit_is_an_error() {
        let mut recv = RecvCredit::new(credit(4, 100));
        (0..4).for_each(|_| recv.on_arrival(10).unwrap());
        assert!(recv.on_arrival(0).is_err(), "fifth message");
        let mut recv = RecvCredit::new(credit(40, 100));
        recv.on_arrival(60).unwrap();
        recv.on_arrival(40).unwrap();
        assert!(recv.on_arrival(1).is_err());
        let mut recv = RecvCredit::new(credit(40, 100));
        recv.on_arrival(5000).unwrap();
        assert!(recv.on_arrival(6000).is_err(), "two frames beyond the window");
        assert_eq!(recv.held(), credit(1, 5000));
    }

    #[test]
    fn credit_is_returned_after_the_agreed_fraction() {
        let mut recv = RecvCredit::new(credit(16, 1 << 20));
        (0..16).for_each(|_| recv.on_arrival(1).unwrap());
        recv.on_consumed(1);
        assert_eq!(recv.take_return(), None);
        recv.on_consumed(1);
        assert_eq!(recv.take_return(), Some(credit(2, 2)));
        assert_eq!(recv.take_return(), None);
        (0..4).for_each(|_| recv.on_consumed(1));
        assert_eq!(recv.take_return(), Some(credit(4, 4)));
        let mut recv = RecvCredit::new(credit(1000, 800));
        recv.on_arrival(100).unwrap();
        recv.on_consumed(100);
        assert_eq!(recv.take_return(), Some(credit(1, 100)));
    }

    /// Both halves, with queues between them. If `shuffled`, frames may overtake each other.
    struct Direction {
        send: SendCredit,
        recv: RecvCredit,
        wire: VecDeque<u64>,
        held: Vec<u64>,
        returns: VecDeque<Credit>,
        window: Credit,
        longest: u64,
    }

    impl Direction {
        fn check(&self) {
            let window = at_least_one(self.window);
            let bound = window.bytes.max(window.bytes / 4 + self.longest);
            assert!(self.send.in_flight().bytes <= bound);
            assert!(self.send.in_flight().messages <= window.messages);
        }

        fn arrive(&mut self, pick: usize) {
            if let Some(bytes) = self.wire.remove(pick % self.wire.len().max(1)) {
                self.recv.on_arrival(bytes).expect("the sender had credit");
                self.held.push(bytes);
            }
        }

        fn consume(&mut self, pick: usize) {
            if !self.held.is_empty() {
                let bytes = self.held.swap_remove(pick % self.held.len());
                self.recv.on_consumed(bytes);
            }
        }

        fn give_back(&mut self) {
            self.returns.extend(self.recv.take_return());
        }

        fn settle(&mut self) {
            while !self.wire.is_empty() || !self.held.is_empty() {
                self.arrive(0);
                self.consume(0);
            }
            self.give_back();
            while let Some(credit) = self.returns.pop_front() {
                self.send.give(credit).unwrap();
            }
        }
    }

    proptest! {
        /// For all windows, sizes and schedules: no false alarm, no more in flight than promised, and a blocked frame
        /// can be sent after everything was consumed and the return has arrived.
        #[test]
        fn credit_never_deadlocks(
            window in (0u32..20, 0u64..2000),
            sizes in prop::collection::vec(0u64..3000, 1..60),
            schedule in prop::collection::vec((0u8..6, any::<usize>()), 0..400),
            shuffled in any::<bool>(),
        ) {
            let window = credit(window.0, window.1);
            let mut both = Direction {
                send: SendCredit::new(window),
                recv: RecvCredit::new(window),
                wire: VecDeque::new(),
                held: Vec::new(),
                returns: VecDeque::new(),
                window,
                longest: *sizes.iter().max().unwrap(),
            };
            let mut queue: VecDeque<u64> = sizes.into();
            for (step, pick) in schedule {
                match step {
                    0 | 1 => if queue.front().is_some_and(|&bytes| both.send.try_take(bytes)) {
                        both.wire.extend(queue.pop_front());
                    },
                    2 => both.arrive(if shuffled { pick } else { 0 }),
                    3 => both.consume(pick),
                    4 => both.give_back(),
                    _ => if let Some(credit) = both.returns.pop_front() { both.send.give(credit).unwrap() },
                }
                both.check();
            }
            while let Some(bytes) = queue.pop_front() {
                if !both.send.try_take(bytes) {
                    both.settle();
                    prop_assert!(both.send.try_take(bytes), "{bytes} bytes stuck, in flight {:?}", both.send.in_flight());
                }
                both.wire.push_back(bytes);
                both.check();
            }
        }

        #[test]
        fn a_hostile_peer_never_panics(
            window in any::<(u32, u64)>(),
            steps in prop::collection::vec(any::<(u32, u64)>(), 0..50),
        ) {
            let mut send = SendCredit::new(credit(window.0, window.1));
            let mut recv = RecvCredit::new(credit(window.0, window.1));
            for (messages, bytes) in steps {
                let _ = send.try_take(bytes);
                let _ = send.give(credit(messages, bytes));
                if recv.on_arrival(bytes).is_ok() && messages % 2 == 0 && bytes <= recv.held().bytes {
                    recv.on_consumed(bytes);
                }
                let _ = recv.take_return();
            }
        }
    }
}
