//! How frames get into new buffers, and what that costs.

use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{processes::start, *};
use crate::{
    os::{self, Seals},
    shm::{
        filling::{Filling, Paging},
        record::Use,
        segment::{OwnSegment, PeerSegment},
    },
};

const MIB: usize = 1 << 20;

/// The minor page faults of this thread so far.
fn faults() -> usize {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("procfs");
    let (_, after_name) = stat.rsplit_once(") ").expect("the name is in brackets");
    after_name.split(' ').nth(7).and_then(|count| count.parse().ok()).expect("the field minflt")
}

/// Sends a frame, and returns the page faults that this has taken, with the body that has arrived.
fn pass([sender, receiver]: &mut [End; 2], number: u64) -> (usize, Bytes) {
    let (sent, before) = (frame(number, 0, MIB), faults());
    assert!(sender.push(&[], &sent));
    let taken = faults() - before;
    sender.writer.publish();
    let [_, body] = assert_same(receiver.wait(), &[], sent);
    (taken, body)
}

#[test]
fn neither_a_new_buffer_nor_its_reuse_takes_a_fault_for_each_page() {
    const FRAMES: u64 = 9;
    let budget = budget_of(|| IDLE_BYTES);
    let mut pair = pair_on(Terms { memory: 64 * MIB, ..TERMS }, |end| end.count_against(budget));
    let median = |mut faults: Vec<usize>| *faults.select_nth_unstable(FRAMES as usize / 2).1;
    let mut keep_all = || (0..FRAMES).map(|number| pass(&mut pair, number)).unzip::<_, _, Vec<_>, Vec<_>>();

    let (new, _) = keep_all();
    assert!(median(new.clone()) <= 16, "new buffers of 256 pages have taken {new:?} faults");
    // The kernel counts one fault for every 16 pages that it maps at once, and a sanitizer adds some for its shadow memory.
    let (reused, _) = keep_all();
    assert!(median(reused.clone()) <= 128, "their first reuse has taken {reused:?} faults");
    let (mapped, _) = keep_all();
    assert!(median(mapped.clone()) <= 8, "their second reuse has taken {mapped:?} faults");
    assert_eq!(pair[0].writer.insides().1.counts().0, FRAMES as usize);
}

/// Fills a new buffer with parts of random lengths, and checks it as the peer does. `between` runs before each step, with its number.
fn fill_new(seed: u64, mut between: impl FnMut(usize, &Filling)) {
    const LEN: usize = 200_000;
    let mut random = Random(seed);
    let all = frame(seed, 0, LEN).body.into_bytes().expect("bytes");
    let (mut rest, mut parts) = (all.clone(), Vec::new());
    let longest = [3, 300, 100_000][seed as usize % 3];
    while !rest.is_empty() {
        parts.push(rest.split_to(random.below(longest).min(rest.len())));
    }

    // The bytes behind the frame may need more steps than the frame does.
    let size = LEN + [0, 1, 5000, 2 * LEN][seed as usize % 4];
    let (segment, fd) = OwnSegment::unsealed(size).expect("a segment");
    let mut filling = Filling::new(Use { slot: 0, serial: 1 }, Arc::new(segment), Some(fd), LEN, Paging::Untouched);
    for step in 0.. {
        if filling.is_done() {
            break;
        }
        between(step, &filling);
        filling.fill(|number| Some(parts.get(number)?), 1 + random.below(50_000)).expect("memory");
    }

    let fd = filling.hidden.take().expect("it is new");
    assert!(os::seals(&fd).expect("a memfd").contains(Seals::SEAL));
    let peer = PeerSegment::open_filled(fd, size).expect("it is sealed, and has no holes");
    let mut memory = vec![std::mem::MaybeUninit::uninit(); size];
    let (body, tail) = peer.read(0, &mut memory).split_at(LEN);
    assert!(body == all && tail.iter().all(|byte| *byte == 0), "seed {seed}");
}

#[test]
fn a_new_buffer_is_whole_and_sealed_however_its_frame_is_cut() {
    (0..12).for_each(|seed| fill_new(seed, |_, _| {}));
}

/// This seal makes the write fail with `EPERM`, as a seccomp filter does.
#[test]
fn a_new_buffer_is_filled_through_its_mapping_once_a_write_is_refused() {
    for (seed, refused_from) in (0..12).zip([0, 2].into_iter().cycle()) {
        fill_new(seed, |step, filling| {
            if step == refused_from {
                os::add_seals(filling.hidden.as_ref().expect("it is new"), Seals::FUTURE_WRITE).expect("a memfd");
            }
        });
    }
}

#[test]
fn lowering_the_limit_on_files_during_a_copy_raises_no_signal() {
    let status = start("short-files").wait().expect("our child");
    assert!(status.success(), "{status}");
}

pub(super) fn with_a_lowered_limit_on_files() {
    let before = getrlimit(Resource::Fsize);
    fill_new(2, |step, _| {
        if step == 1 {
            setrlimit(Resource::Fsize, Rlimit { current: Some(1000), ..before }).expect("our own limit");
        }
    });
    // The harness may write its result to a file.
    setrlimit(Resource::Fsize, before).expect("our own limit");
}
