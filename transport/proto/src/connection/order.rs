//! Delivers frames in the order of sending, although they may complete out of order.
//!
//! UCX calls the receiver in send order, but the data of a rendezvous arrives later than the small frames behind it.
//! Frames that complete too early wait here for their turn.

use std::{collections::VecDeque, mem};

/// The largest window, in frames. Sequence numbers wrap, so "ahead" and "behind" must stay distinguishable.
pub const MAX_WINDOW: u32 = 1 << 30;

/// How many slots stay allocated while no frame is waiting.
const KEPT_SLOTS: usize = 64;

/// Why a sequence number is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// A frame with this number was already delivered, skipped or stored.
    #[error("frame {seq} came twice")]
    Duplicate {
        /// The sequence number.
        seq: u32,
    },
    /// The number is further ahead than the sender's credit allows.
    #[error("frame {seq} is {ahead} ahead of its turn, at most {window} is allowed")]
    OutsideWindow {
        /// The sequence number.
        seq: u32,
        /// Its distance from the next frame to deliver.
        ahead: u32,
        /// The largest distance allowed.
        window: u32,
    },
}

#[derive(Debug, Default)]
enum Slot<T> {
    #[default]
    Empty,
    Parked(T),
    Skipped,
}

/// Puts values into the order of their sequence numbers, which start at 0 and wrap.
///
/// It needs one slot for each frame between the next one to deliver and the furthest one that is waiting. So a peer can
/// make it use at most the size of the window times the size of `T`. The window is the number of messages for which the
/// peer has credit.
#[derive(Debug)]
pub struct Reorder<T> {
    expected: u32,
    window: u32,
    /// A frame that passes returns its credit early, so the peer may be two windows ahead from then on.
    has_passed: bool,
    /// Slot `i` belongs to `expected + i`. The list is empty unless a later frame is waiting or was skipped. After
    /// that, it stays filled until [`Reorder::pop`] returns `None`.
    slots: VecDeque<Slot<T>>,
}

impl<T> Reorder<T> {
    /// Expects frame 0 first. A frame may be ahead of its turn by less than `max_pending` frames. That must be 1 to
    /// [`MAX_WINDOW`]; other values are adjusted.
    pub fn new(max_pending: u32) -> Self {
        Self::starting_at(0, max_pending)
    }

    /// Like [`Reorder::new`], with another first number.
    pub fn starting_at(first: u32, max_pending: u32) -> Self {
        Self { expected: first, window: max_pending.clamp(1, MAX_WINDOW), has_passed: false, slots: VecDeque::new() }
    }

    /// The number of the next frame to deliver. It equals the number of frames that were delivered or skipped,
    /// wrapping.
    pub fn expected(&self) -> u32 {
        self.expected
    }

    /// The frames that wait for their turn.
    pub(crate) fn parked(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|slot| if let Slot::Parked(value) = slot { Some(value) } else { None })
    }

    /// Whether no frame is waiting for its turn.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Accepts `seq` for immediate delivery if it is the next one and no frame is waiting. Otherwise returns `false`
    /// and changes nothing; then use [`Reorder::insert`] and [`Reorder::pop`].
    #[inline]
    #[must_use = "if it is false the frame still has to be inserted"]
    pub fn accept_in_order(&mut self, seq: u32) -> bool {
        let in_order = seq == self.expected && self.slots.is_empty();
        self.expected = self.expected.wrapping_add(u32::from(in_order));
        in_order
    }

    /// Accepts the next `count` numbers. No frame may be waiting, unless `count` is 0.
    #[inline]
    pub(crate) fn accept_next(&mut self, count: u32) {
        debug_assert!(count == 0 || self.is_empty(), "they would overtake a frame");
        self.expected = self.expected.wrapping_add(count);
    }

    /// Stores a frame until [`Reorder::pop`] returns it.
    ///
    /// # Errors
    /// Fails if the number has occurred before or is too far ahead. The value is then dropped.
    pub fn insert(&mut self, seq: u32, value: T) -> Result<(), OrderError> {
        *self.slot(seq)? = Slot::Parked(value);
        Ok(())
    }

    /// Notes that `seq` was refused and will not be delivered, so that later frames do not wait for it. Call
    /// [`Reorder::pop`] after this.
    ///
    /// # Errors
    /// As for [`Reorder::insert`].
    pub fn skip(&mut self, seq: u32) -> Result<(), OrderError> {
        if !self.accept_in_order(seq) {
            *self.slot(seq)? = Slot::Skipped;
        }
        Ok(())
    }

    /// Returns true if `seq` would have to wait for its turn, and is delivered now instead because it `is_independent`.
    #[inline]
    pub(crate) fn pass(&mut self, seq: u32, is_independent: impl FnOnce() -> bool) -> Result<bool, OrderError> {
        if !(1..self.window).contains(&seq.wrapping_sub(self.expected)) || !is_independent() {
            return Ok(false);
        }

        self.has_passed = true;
        self.skip(seq).map(|()| true)
    }

    /// Takes the next frame, if it has arrived. Call this until it returns `None`.
    #[inline]
    pub fn pop(&mut self) -> Option<T> {
        while let Some(slot) = self.slots.front_mut() {
            let value = match mem::take(slot) {
                Slot::Empty => return None,
                Slot::Parked(value) => Some(value),
                Slot::Skipped => None,
            };
            self.slots.pop_front();
            self.expected = self.expected.wrapping_add(1);
            if value.is_some() {
                return value;
            }
        }
        self.slots.shrink_to(KEPT_SLOTS);
        None
    }

    fn slot(&mut self, seq: u32) -> Result<&mut Slot<T>, OrderError> {
        let ahead = seq.wrapping_sub(self.expected);
        let window = if self.has_passed { 2 * self.window } else { self.window };
        if ahead >= window {
            let behind = ahead >= 1 << 31;
            return Err(if behind {
                OrderError::Duplicate { seq }
            } else {
                OrderError::OutsideWindow { seq, ahead, window }
            });
        }
        let at = ahead as usize;
        if at >= self.slots.len() {
            self.slots.resize_with(at + 1, Slot::default);
        }
        match &mut self.slots[at] {
            slot @ Slot::Empty => Ok(slot),
            _ => Err(OrderError::Duplicate { seq }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use proptest::prelude::*;

    use super::*;

    fn drain(order: &mut Reorder<u32>) -> Vec<u32> {
        std::iter::from_fn(|| order.pop()).collect()
    }

    #[test]
    fn frames_in_order_need_no_storage() {
        let mut order = Reorder::<u32>::new(4);
        for seq in 0..1000 {
            assert!(order.accept_in_order(seq));
        }
        assert_eq!(order.slots.capacity(), 0);
        assert_eq!(order.expected(), 1000);
        assert!(!order.accept_in_order(999));
        assert!(!order.accept_in_order(1001));
        assert_eq!(order.expected(), 1000);
    }

    #[test]
    fn early_frames_wait_for_late_ones() {
        let mut order = Reorder::new(8);
        order.insert(1, 1).unwrap();
        order.insert(3, 3).unwrap();
        assert_eq!(drain(&mut order), []);
        assert!(!order.accept_in_order(0), "others wait behind it");
        order.insert(0, 0).unwrap();
        assert_eq!(drain(&mut order), [0, 1]);
        order.skip(2).unwrap();
        assert_eq!(drain(&mut order), [3]);
        assert!(order.is_empty());
        assert!(order.accept_in_order(4));
    }

    #[test]
    fn sequence_numbers_wrap() {
        let mut order = Reorder::starting_at(u32::MAX - 1, 4);
        order.insert(0, 0).unwrap();
        order.insert(u32::MAX, u32::MAX).unwrap();
        assert_eq!(order.insert(u32::MAX - 2, 9), Err(OrderError::Duplicate { seq: u32::MAX - 2 }));
        assert_eq!(order.insert(2, 9), Err(OrderError::OutsideWindow { seq: 2, ahead: 4, window: 4 }));
        order.insert(u32::MAX - 1, u32::MAX - 1).unwrap();
        assert_eq!(drain(&mut order), [u32::MAX - 1, u32::MAX, 0]);
        assert_eq!(order.expected(), 1);
        let mut order = Reorder::<()>::starting_at(u32::MAX, 1);
        assert!(order.accept_in_order(u32::MAX));
        assert!(order.accept_in_order(0));
    }

    #[test]
    fn repeated_frames_are_refused() {
        let mut order = Reorder::new(8);
        assert!(order.accept_in_order(0));
        assert_eq!(order.insert(0, 0), Err(OrderError::Duplicate { seq: 0 }));
        order.insert(3, 3).unwrap();
        order.skip(2).unwrap();
        for seq in [2, 3] {
            assert_eq!(order.insert(seq, 0), Err(OrderError::Duplicate { seq }));
            assert_eq!(order.skip(seq), Err(OrderError::Duplicate { seq }));
        }
        order.insert(1, 1).unwrap();
        assert_eq!(drain(&mut order), [1, 3]);
    }

    #[test]
    fn memory_is_limited_and_released() {
        let mut order = Reorder::new(1000);
        assert!(order.insert(1000, 0).is_err());
        assert_eq!(order.slots.capacity(), 0, "checked before memory is taken");
        order.insert(999, 999).unwrap();
        (0..999).for_each(|seq| order.skip(seq).unwrap());
        assert_eq!(drain(&mut order), [999]);
        assert!(order.slots.capacity() <= KEPT_SLOTS);
    }

    #[test]
    fn waiting_frames_are_dropped_with_the_queue() {
        let value = Rc::new(());
        let mut order = Reorder::new(8);
        order.insert(1, value.clone()).unwrap();
        assert!(order.insert(1, value.clone()).is_err());
        assert_eq!(Rc::strong_count(&value), 2);
        drop(order);
        assert_eq!(Rc::strong_count(&value), 1);
    }

    proptest! {
        /// Frames complete in any order within the window, and some are skipped.
        #[test]
        fn frames_are_always_delivered_in_order(
            first in any::<u32>(),
            window in 1u32..20,
            picks in prop::collection::vec(any::<(u8, bool)>(), 1..400),
        ) {
            let mut order = Reorder::starting_at(first, window);
            let mut open: Vec<u32> = Vec::new();
            let (mut sent, mut delivered, mut skipped) = (first, Vec::new(), Vec::new());
            for (pick, skip) in picks {
                while open.len() < 6 && sent.wrapping_sub(order.expected()) < window {
                    open.push(sent);
                    sent = sent.wrapping_add(1);
                }
                let seq = open.remove(usize::from(pick) % open.len());
                if skip && pick % 4 == 0 {
                    order.skip(seq).unwrap();
                    skipped.push(seq);
                } else if order.accept_in_order(seq) {
                    delivered.push(seq);
                } else {
                    order.insert(seq, seq).unwrap();
                }
                delivered.extend(std::iter::from_fn(|| order.pop()));
            }
            for seq in open {
                order.insert(seq, seq).unwrap();
            }
            delivered.extend(std::iter::from_fn(|| order.pop()));
            let expected: Vec<u32> = (0..sent.wrapping_sub(first)).map(|i| first.wrapping_add(i))
                .filter(|seq| !skipped.contains(seq)).collect();
            prop_assert_eq!(delivered, expected);
            prop_assert!(order.is_empty());
            prop_assert_eq!(order.expected(), sent);
        }

        #[test]
        fn arbitrary_numbers_never_panic(numbers in prop::collection::vec((0u32..40, 0u8..4), 0..100)) {
            let mut order = Reorder::starting_at(u32::MAX - 10, 16);
            for (n, what) in numbers {
                let seq = (u32::MAX - 20).wrapping_add(n);
                match what {
                    0 => drop(order.insert(seq, n)),
                    1 => drop(order.skip(seq)),
                    2 => { let _ = order.accept_in_order(seq); }
                    _ => drop(order.pop()),
                }
                prop_assert!(order.slots.len() <= 16);
            }
        }
    }

    #[test]
    fn only_independent_frames_pass_and_a_sender_that_uses_all_its_credit_stays_within_the_window() {
        let mut passed = 0;
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (first, window) = (u32::MAX - 100, random.u32(1..20));
            let mut order = Reorder::starting_at(first, window);
            let (mut under_way, mut delivered) = (Vec::new(), Vec::new());

            let mut sent = 0;
            while delivered.len() < 300 {
                under_way.extend(sent..delivered.len() as u32 + window);
                sent = delivered.len() as u32 + window;

                // Mostly the newest frame completes, so the oldest one is passed as far as possible.
                let at = if random.u8(..20) == 0 { random.usize(..under_way.len()) } else { under_way.len() - 1 };
                let number: u32 = under_way.remove(at);
                if order.pass(first.wrapping_add(number), || !number.is_multiple_of(7)).unwrap() {
                    assert_ne!(number % 7, 0);
                    assert!(order.pass(first.wrapping_add(number), || true).is_err(), "it comes twice");
                    delivered.push(number);
                    passed += 1;
                    continue;
                }

                order.insert(first.wrapping_add(number), number).unwrap();
                while let Some(next) = order.pop() {
                    assert_eq!(delivered.iter().filter(|earlier| **earlier <= next).count(), next as usize);
                    delivered.push(next);
                }
            }
            assert!(order.insert(order.expected().wrapping_add(2 * window), 0).is_err());
        }
        assert!(passed > 5000, "{passed}");
    }
}
