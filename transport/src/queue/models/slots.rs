//! The table from which readers take mailboxes. loom reports each access to a cell that no key or stack has ordered.

use std::num::NonZeroU64;

use super::{Drops, Value};
use crate::queue::{
    primitive::{Arc, AtomicBool, Ordering::Relaxed, model, thread},
    slots::{Owner, slots},
};

fn put(owner: &mut Owner<Value>, value: Value) -> u64 {
    assert!(owner.reserve());
    owner.put(NonZeroU64::new(value.id).unwrap(), value)
}

fn reclaim(owner: &mut Owner<Value>) -> Vec<usize> {
    let mut places = Vec::new();
    owner.reclaim(|place| places.push(place));
    places
}

#[test]
fn a_value_is_taken_once_and_its_key_never_takes_the_next_one() {
    model(3, || {
        let (drops, (mut owner, taker)) = (Drops::default(), slots());
        let first = put(&mut owner, drops.value(1));
        let reader = thread::spawn(move || taker.take(first).map(|value| value.id));
        let own = owner.take(first).map(|value| value.id);
        reclaim(&mut owner);
        put(&mut owner, drops.value(2));
        assert_eq!(own.xor(reader.join().unwrap()), Some(1));
        assert_eq!(drops.count(), 1);
        drop(owner);
        assert_eq!(drops.count(), 2);
    });
}

#[test]
fn each_slot_of_two_takers_returns_once() {
    model(3, || {
        let (drops, (mut owner, taker)) = (Drops::default(), slots());
        let taker = Arc::new(taker);
        let readers = [1, 2].map(|id| {
            let (key, taker) = (put(&mut owner, drops.value(id)), taker.clone());
            thread::spawn(move || assert_eq!(taker.take(key).unwrap().id, id))
        });
        let mut places = reclaim(&mut owner);
        put(&mut owner, drops.value(3));
        super::join(readers);
        places.extend(reclaim(&mut owner));
        places.sort_unstable();
        assert_eq!((places, drops.count()), (vec![0, 1], 2));
    });
}

#[test]
fn a_guessed_key_races_with_a_new_segment_and_with_a_visit() {
    model(3, || {
        let (drops, (mut owner, taker)) = (Drops::default(), slots::<Value>());
        let guess = 1 << crate::queue::slots::PLACE_BITS;
        let reader = thread::spawn(move || taker.take(guess).map(|value| value.id));
        assert_eq!(put(&mut owner, drops.value(1)), guess);
        let expected = owner.visit(guess, |value| value.id = 9).map_or(1, |()| 9);
        let taken = reader.join().unwrap();
        assert_eq!(taken.xor(owner.take(guess).map(|value| value.id)), Some(expected));
        assert_eq!(drops.count(), 1);
    });
}

/// A retired connection closes after its last answer only if one of the two notices.
#[test]
fn the_owner_sees_the_last_slot_return_or_its_taker_sees_the_flag() {
    model(3, || {
        let (mut owner, taker) = slots();
        let key = put(&mut owner, Drops::default().value(1));
        let is_retired = Arc::new(AtomicBool::new(false));
        let flag = is_retired.clone();
        let reader = thread::spawn(move || taker.take(key).is_some() && flag.load(Relaxed));
        is_retired.store(true, Relaxed);
        let is_idle = !reclaim(&mut owner).is_empty();
        assert!(reader.join().unwrap() || is_idle);
    });
}
