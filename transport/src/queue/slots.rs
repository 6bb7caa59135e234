//! A table in which one owner puts values, and from which any thread takes them by their keys, without a lock.
//!
//! A slot's key says who may use its value. Whoever changes the key from that of a value to [`VACANT`] gets the value, so each is taken
//! once. That thread then pushes the slot on a stack, which the owner empties before it uses the slot again. The owner takes the whole
//! stack at once, so there is no ABA problem.
//!
//! Slots never move: they lie in segments, each of which is twice as long as the one before.

use std::{
    fmt,
    mem::MaybeUninit,
    num::NonZeroU64,
    ptr::{null_mut, slice_from_raw_parts_mut},
};

use crossbeam_utils::CachePadded;

use super::primitive::{Arc, AtomicPtr, AtomicU64, Ordering::*, UnsafeCell};

/// The low bits of a key are the place of its slot.
pub const PLACE_BITS: u32 = 20;

/// How many values a table holds.
pub const CAPACITY: usize = 1 << PLACE_BITS;

const VACANT: u64 = 0;

struct Slot<T> {
    key: AtomicU64,
    value: UnsafeCell<MaybeUninit<T>>,
    /// The next one on the stack or in the free list. It belongs to whoever has the slot.
    next: UnsafeCell<*mut Self>,
    place: usize,
}

struct Table<T> {
    segments: [AtomicPtr<Slot<T>>; PLACE_BITS as usize + 1],
    /// The slots that were taken from.
    returned: CachePadded<AtomicPtr<Slot<T>>>,
}

/// Takes values out of the table.
pub struct Taker<T>(Arc<Table<T>>);

/// Puts values into the table.
pub struct Owner<T> {
    table: Arc<Table<T>>,
    free: *mut Slot<T>,
    /// How many segments exist.
    segments: usize,
}

/// Makes an empty table.
#[must_use]
pub fn slots<T>() -> (Owner<T>, Taker<T>) {
    let none = || AtomicPtr::new(null_mut());
    let table = Arc::new(Table { segments: std::array::from_fn(|_| none()), returned: none().into() });
    (Owner { table: table.clone(), free: null_mut(), segments: 0 }, Taker(table))
}

/// The place of a key's slot.
#[inline]
#[must_use]
pub fn place_of(key: u64) -> usize {
    key as usize % CAPACITY
}

/// The places of a segment. The last one has only what is missing of the capacity.
fn places(segment: usize) -> std::ops::Range<usize> {
    (1 << segment) - 1..CAPACITY.min((2 << segment) - 1)
}

impl<T> Table<T> {
    /// Gives this thread the slot that has this key, with its value.
    #[inline]
    fn claim(&self, key: u64) -> Option<*mut Slot<T>> {
        let number = place_of(key) + 1;
        let first = self.segments[number.ilog2() as usize].load(Acquire);
        if first.is_null() || key == VACANT {
            return None;
        }
        // SAFETY: a segment that is published has all its `places`, and lives as long as the table.
        let slot = unsafe { first.add(number - (1 << number.ilog2())) };
        // SAFETY: as above.
        unsafe { &(*slot).key }.compare_exchange(key, VACANT, Acquire, Relaxed).ok().map(|_| slot)
    }

    #[inline]
    fn take(&self, key: u64) -> Option<T> {
        let claimed = self.claim(key)?;
        // SAFETY: the slot lives as long as the table.
        let slot = unsafe { &*claimed };
        // SAFETY: a slot with a key has a value, which the claim has given to this thread.
        let value = slot.value.with_mut(|value| unsafe { (*value).assume_init_read() });
        _ = self.returned.fetch_update(AcqRel, Relaxed, |top| {
            // SAFETY: the slot belongs to this thread until it is on the stack.
            slot.next.with_mut(|next| unsafe { *next = top });
            Some(claimed)
        });
        Some(value)
    }
}

impl<T> Taker<T> {
    /// Takes the value with this key, which may be any number. This misses a value that the owner is [visiting](Owner::visit).
    #[inline]
    pub fn take(&self, key: u64) -> Option<T> {
        self.0.take(key)
    }
}

impl<T> Owner<T> {
    /// Returns true if [`Self::put`] has a slot, after allocating more if that is needed and possible.
    #[inline]
    pub fn reserve(&mut self) -> bool {
        !self.free.is_null() || self.grow()
    }

    /// Adds a value, and returns its key: `number`, followed by the bits of its place.
    ///
    /// # Panics
    /// Unless a slot is [reserved](Self::reserve).
    #[inline]
    pub fn put(&mut self, number: NonZeroU64, value: T) -> u64 {
        // SAFETY: the free list has slots of the table, which lives.
        let slot = unsafe { self.free.as_ref() }.expect("a slot is reserved");
        // SAFETY: a free slot belongs to the owner.
        self.free = slot.next.with(|next| unsafe { *next });
        // SAFETY: as above.
        slot.value.with_mut(|cell| unsafe { cell.write(MaybeUninit::new(value)) });
        let key = number.get() << PLACE_BITS | slot.place as u64;
        slot.key.store(key, Release);
        key
    }

    #[cold]
    fn grow(&mut self) -> bool {
        let Some(segment) = self.table.segments.get(self.segments) else { return false };
        let vacant = |place| Slot {
            key: AtomicU64::new(VACANT),
            value: UnsafeCell::new(MaybeUninit::uninit()),
            next: UnsafeCell::new(null_mut()),
            place,
        };
        let slots: *mut [Slot<T>] = Box::into_raw(places(self.segments).map(vacant).collect());
        segment.store(slots.cast(), Release);
        self.segments += 1;
        for at in (0..slots.len()).rev() {
            // SAFETY: the slot is in the new segment, and nobody can claim one that is vacant.
            unsafe { self.release(slots.cast::<Slot<T>>().add(at)) };
        }
        true
    }

    /// Adds a slot to the free list, and returns the one that came after it.
    ///
    /// # Safety
    /// It must be a vacant slot of this table that belongs to the owner, and is not in the list.
    #[inline]
    unsafe fn release(&mut self, slot: *mut Slot<T>) -> *mut Slot<T> {
        let free = std::mem::replace(&mut self.free, slot);
        // SAFETY: by the contract, nobody else uses this cell.
        unsafe { (*slot).next.with_mut(|next| next.replace(free)) }
    }

    /// Returns true if [`Self::reclaim`] has something to do, as far as this thread has seen.
    #[inline]
    #[must_use]
    pub fn has_returned(&self) -> bool {
        !self.table.returned.load(Relaxed).is_null()
    }

    /// Frees the slots whose values were taken, and shows the place of each. A taker whose slot this misses sees everything that
    /// happened before.
    #[inline]
    pub fn reclaim(&mut self, mut freed: impl FnMut(usize)) {
        let mut slot = self.table.returned.swap(null_mut(), AcqRel);
        while !slot.is_null() {
            // SAFETY: the stack has slots of the table, which lives.
            freed(unsafe { (*slot).place });
            // SAFETY: the swap has given the stack's slots to the owner, and each was pushed once.
            slot = unsafe { self.release(slot) };
        }
    }

    /// Takes the value with this key.
    pub fn take(&mut self, key: u64) -> Option<T> {
        self.table.take(key)
    }

    /// Shows the value with this key. If `act` panics, the value leaks.
    pub fn visit<R>(&mut self, key: u64, act: impl FnOnce(&mut T) -> R) -> Option<R> {
        // SAFETY: the slot lives as long as the table.
        let slot = unsafe { &*self.table.claim(key)? };
        // SAFETY: a slot with a key has a value, which the claim has given to this thread.
        let result = slot.value.with_mut(|value| act(unsafe { (*value).assume_init_mut() }));
        slot.key.store(key, Release);
        Some(result)
    }
}

impl<T> Drop for Table<T> {
    fn drop(&mut self) {
        let segments = self.segments.iter().map(|first| first.load(Relaxed)).take_while(|first| !first.is_null());
        for (segment, first) in segments.enumerate() {
            // SAFETY: this is the box from `grow`, and the owner and the taker are gone.
            let slots = unsafe { Box::from_raw(slice_from_raw_parts_mut(first, places(segment).len())) };
            for slot in slots.iter().filter(|slot| slot.key.load(Relaxed) != VACANT) {
                // SAFETY: a slot with a key has a value.
                slot.value.with_mut(|value| unsafe { (*value).assume_init_drop() });
            }
        }
    }
}

// SAFETY: a key gives each value to one thread at a time, so values are moved and never shared.
unsafe impl<T: Send> Send for Table<T> {}
// SAFETY: as above.
unsafe impl<T: Send> Sync for Table<T> {}
// SAFETY: its pointer leads into the table, which it keeps alive.
unsafe impl<T: Send> Send for Owner<T> {}

impl<T> fmt::Debug for Taker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Taker").finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Owner<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Owner").finish_non_exhaustive()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::{collections::HashMap, rc::Rc};

    use super::*;

    #[test]
    fn it_behaves_like_a_map_and_drops_each_value_once() {
        let (mut owner, taker) = slots();
        let mut random = fastrand::Rng::with_seed(47);
        let mut oracle = HashMap::new();
        let mut keys = vec![VACANT, u64::MAX];
        let alive = Rc::new(());
        for number in 1..if cfg!(miri) { 500 } else { 100_000 } {
            let key = keys[random.usize(keys.len().saturating_sub(40)..keys.len())];
            match random.u8(..6) {
                0 => {
                    assert!(owner.reserve());
                    let key = owner.put(NonZeroU64::new(number).unwrap(), (number, alive.clone()));
                    assert_eq!(oracle.insert(key, number), None);
                    keys.push(key);
                }
                1 => assert_eq!(taker.take(key).map(|value| value.0), oracle.remove(&key)),
                2 => assert_eq!(owner.take(key).map(|value| value.0), oracle.remove(&key)),
                3 => assert_eq!(owner.visit(key, |value| value.0), oracle.get(&key).copied()),
                4 => assert!(taker.take(random.u64(..)).is_none() && taker.take(VACANT).is_none()),
                _ => owner.reclaim(|_| ()),
            }
            assert_eq!(Rc::strong_count(&alive), 1 + oracle.len());
        }
        assert!(keys[2..].iter().all(|key| place_of(*key) < oracle.len() + 80), "slots are used again");
        drop((owner, taker));
        assert_eq!(Rc::strong_count(&alive), 1);
    }

    #[test]
    #[cfg_attr(miri, ignore = "needs more time than Miri has")]
    fn a_full_table_has_a_slot_again_after_a_value_was_taken() {
        let (mut owner, taker) = slots();
        let keys: Vec<u64> = std::iter::from_fn(|| owner.reserve().then(|| owner.put(NonZeroU64::MIN, ()))).collect();
        assert!(keys.iter().map(|key| place_of(*key)).eq(0..CAPACITY));
        assert!(taker.take(keys[CAPACITY - 1]).is_some() && !owner.reserve());
        owner.reclaim(|place| assert_eq!(place, CAPACITY - 1));
        assert!(owner.reserve());
    }
}
