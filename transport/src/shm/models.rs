//! Scenarios for `cargo xtask test loom`, which explores all their interleavings. Without loom they run many times over with real threads.

use std::{cell::Cell, mem::MaybeUninit};

use super::{
    ring::{Record, RingReader, RingWriter},
    sleep::{Caller, News, Sleeper},
    words::{Mine, Theirs, Word},
};
use ucrpc_proto::__private::queue::primitive::{
    Arc, AtomicU64, Condvar, Mutex, Ordering, UnsafeCell, fence, model, thread,
};

/// One side's segment, with a ring for two records of one word. Without `FENCED`, it has a defect that the models must find.
struct Segment<const FENCED: bool> {
    words: [AtomicU64; 3],
    ring: [UnsafeCell<[u8; 8]>; 4],
}

// SAFETY: what the rings' protocol must prevent, accesses to a cell by two threads at once, is what loom looks for.
unsafe impl<const FENCED: bool> Sync for Segment<FENCED> {}
// SAFETY: as above.
unsafe impl<const FENCED: bool> Send for Segment<FENCED> {}

impl<const FENCED: bool> Segment<FENCED> {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            words: std::array::from_fn(|_| AtomicU64::new(0)),
            ring: std::array::from_fn(|_| UnsafeCell::new([0; 8])),
        })
    }

    fn word(&self, word: Word) -> &AtomicU64 {
        match word {
            Word::Written => &self.words[0],
            Word::Taken => &self.words[1],
            Word::Sleep => &self.words[2],
            Word::Core | Word::FewMappings | Word::Announced | Word::Released(_) => {
                unreachable!("the models do without")
            }
        }
    }
}

impl<const FENCED: bool> Mine for Arc<Segment<FENCED>> {
    const RING: usize = 32;

    fn store(&self, word: Word, value: u64) {
        self.word(word).store(value, Ordering::Release);
    }

    unsafe fn write(&self, at: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        // SAFETY: the ring's protocol, which is what is tested.
        self.ring[at / 8].with_mut(|cell| unsafe { *cell = bytes.try_into().expect("a whole word") });
    }
}

impl<const FENCED: bool> Theirs for Arc<Segment<FENCED>> {
    fn load(&self, word: Word) -> u64 {
        let value = self.word(word).load(Ordering::Relaxed);
        fence(Ordering::Acquire);
        value
    }

    fn load_after_fence(&self, word: Word) -> u64 {
        if FENCED {
            fence(Ordering::SeqCst);
        }
        self.load(word)
    }

    fn read<'a>(&self, at: usize, into: &'a mut [MaybeUninit<u8>]) -> &'a mut [u8] {
        for (into, word) in into.chunks_mut(8).zip(&self.ring[at / 8..]) {
            // SAFETY: as in `write`.
            into.copy_from_slice(&word.with(|cell| unsafe { *cell }).map(MaybeUninit::new));
        }
        // SAFETY: every byte was written above, and both types have one layout.
        unsafe { &mut *(std::ptr::from_mut(into) as *mut [u8]) }
    }
}

/// An event descriptor in an epoll set: it remembers a ring until somebody waits.
struct Bell(Mutex<bool>, Condvar);

impl Bell {
    fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(false), Condvar::new()))
    }

    fn ring(&self) {
        *self.0.lock().expect("no panic") = true;
        self.1.notify_one();
    }

    fn wait(&self) {
        let mut rung = self.0.lock().expect("no panic");
        while !*rung {
            rung = self.1.wait(rung).expect("no panic");
        }
        *rung = false;
    }
}

/// One thread sends `count` records of one word, and the other takes them. Both sleep when they cannot go on. A lost wake-up
/// is a deadlock, which loom reports.
fn transfer<const FENCED: bool>(count: u64, batch: u64) {
    let (sending, receiving) = (Segment::<FENCED>::new(), Segment::<FENCED>::new());
    let (sender_bell, receiver_bell) = (Bell::new(), Bell::new());
    let sender = {
        let (mine, peer) = (sending.clone(), receiving.clone());
        let (my_bell, peer_bell) = (sender_bell.clone(), receiver_bell.clone());
        thread::spawn(move || {
            let (mut ring, mut sleeper, mut caller) =
                (RingWriter::new(mine.clone(), peer.clone()), Sleeper::default(), Caller::default());
            for number in 1..=count {
                while !ring.has_room(8).expect("an honest peer") {
                    ring.publish();
                    if caller.must_ring(&peer, News::Records) {
                        peer_bell.ring();
                    }
                    sleeper.arm(&mine, true);
                    if !ring.has_room_after_fence(8).expect("an honest peer") {
                        my_bell.wait();
                    }
                    sleeper.disarm(&mine);
                }
                ring.push(0, 8, [&number.to_le_bytes()[..]]);
                if number % batch == 0 || number == count {
                    ring.publish();
                    if caller.must_ring(&peer, News::Records) {
                        peer_bell.ring();
                    }
                }
            }
        })
    };
    let mut ring = RingReader::new(receiving.clone(), sending.clone());
    let (mut sleeper, mut caller) = (Sleeper::default(), Caller::default());
    let received = Cell::new(0);
    while received.get() < count {
        while ring.waiting().expect("an honest peer") > 0 {
            let mut copy = [MaybeUninit::uninit(); 16];
            let copy = ring.peek(&mut copy);
            let record = Record::of(copy).expect("a word");
            received.set(received.get() + 1);
            assert_eq!((record.len, &copy[8..]), (8, &received.get().to_le_bytes()[..]));
            ring.skip(record);
        }
        if ring.unpublished() > 0 {
            ring.publish();
            if caller.must_ring(&sending, News::Room) {
                sender_bell.ring();
            }
        }
        if received.get() == count {
            break;
        }
        sleeper.arm(&receiving, false);
        if ring.is_empty_after_fence().expect("an honest peer") {
            receiver_bell.wait();
        }
        sleeper.disarm(&receiving);
    }
    sender.join().expect("no panic");
}

#[test]
fn no_record_is_torn_and_no_wake_up_is_lost() {
    model(6, || transfer::<true>(2, 1));
}

#[test]
fn a_full_ring_wakes_its_writer_when_there_is_room() {
    model(2, || transfer::<true>(3, 1));
}

#[test]
fn one_bell_is_enough_for_a_batch() {
    model(2, || transfer::<true>(3, 2));
}

/// loom aborts while it unwinds from a deadlock, so the model runs in a child process.
#[cfg(loom)]
#[test]
fn the_model_catches_sides_that_look_without_a_fence() {
    const INSIDE: &str = "UCRPC_TEST_DEADLOCK";
    if std::env::var_os(INSIDE).is_some() {
        return model(3, || transfer::<false>(2, 1));
    }
    let mut child = std::process::Command::new(std::env::current_exe().expect("this program"));
    let output = child.args(["look_without_a_fence", "--nocapture"]).env(INSIDE, "1").output().expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("deadlock; threads"), "{errors}");
}
