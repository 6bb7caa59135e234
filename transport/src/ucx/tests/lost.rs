//! Measures whether a sleeping worker is always woken. Two threads exchange messages, and each sleeps on its worker's
//! descriptor.
//!
//! Over verbs, it is not enough to sleep as soon as `ucp_worker_arm` succeeds. On Soft-RoCE, one more progress right
//! away is not enough either (`arm_worker` in `driver/sleep.rs` says why). This counts how often each way of falling
//! asleep misses a wake-up. `xtask/scripts/rdma-guest.sh` runs it over verbs. To run it over tcp:
//!
//! `UCX_TLS=tcp UCRPC_TEST_UCX_SCENARIO=rally <the test binary> --exact ucx::tests::child --ignored --nocapture`

use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::*;

/// What to do between arming and sleeping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ritual {
    /// Nothing.
    Bare,
    /// Call progress once.
    Once,
    /// Call progress, check the descriptor, and call progress again, like the dispatcher.
    Twice,
}

/// The longest sleep of one side. Everything else here takes a small fraction of it.
const SLEEP: Duration = Duration::from_millis(100);

#[derive(Debug, Default, Clone, Copy)]
struct Tally {
    messages: u64,
    sleeps: u64,
    /// How often the progress right after arming found work.
    found: u64,
    /// How often the progress after checking the descriptor found work.
    found_late: u64,
    /// How often a message was there after the timeout, and the descriptor became readable only then: the message had
    /// just arrived.
    just_come: u64,
    /// How often a message was there after the timeout, and the descriptor did not become readable.
    lost: u64,
}

fn readable(worker: &Worker, timeout: Duration) -> bool {
    let fd = worker.event_fd();
    let mut fds = [PollFd::from_borrowed_fd(fd.as_fd(), PollFlags::IN)];
    let timeout = Timespec { tv_sec: 0, tv_nsec: timeout.as_nanos() as i64 };
    poll(&mut fds, Some(&timeout)).is_ok_and(|n| n > 0)
}

/// Tries to fall asleep. Returns `true` if there is nothing to do and, as far as `ritual` can tell, the next event will
/// make the descriptor readable.
fn fall_asleep(worker: &mut Worker, ritual: Ritual, tally: &mut Tally) -> bool {
    if worker.arm().expect("arms") == Armed::Busy {
        return false;
    }
    if ritual != Ritual::Bare && worker.progress() != 0 {
        tally.found += 1;
        return false;
    }
    if ritual == Ritual::Twice {
        if readable(worker, Duration::ZERO) {
            return false;
        }
        if worker.progress() != 0 {
            tally.found_late += 1;
            return false;
        }
    }
    true
}

/// Answers every message after a pause of random length, until `end`. Then says goodbye.
fn rally(worker: &mut Worker, to: EndpointId, ritual: Ritual, seed: u64, end: Instant) -> Tally {
    let (mut tally, mut random, mut timed_out) = (Tally::default(), seed, false);
    let mut said_bye = false;
    loop {
        let mut worked = worker.progress() != 0;
        let (mut got, mut bye) = (0, false);
        while let Some(event) = worker.poll_event() {
            worked = true;
            match event {
                Event::Message { header, .. } if header.to_vec() == b"bye" => bye = true,
                Event::Message { .. } => got += 1,
                Event::SendDone { result, .. } => result.expect("sending works"),
                other => panic!("unexpected: {other:?}"),
            }
        }
        // Nobody sends for as long as a sleep lasts without having been woken. So a message that is here now arrived
        // long ago, or a packet was lost, or a virtual processor did not run. If it has only just arrived, the
        // descriptor announces it, as the dispatcher's detector expects.
        if timed_out && got > 0 {
            let announced = readable(worker, SLEEP / 2);
            tally.just_come += u64::from(announced);
            tally.lost += u64::from(!announced);
        }
        tally.messages += got;
        for _ in 0..got {
            // Random pauses make messages arrive at every point of the other side's way to sleep.
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            for _ in 0..(random >> 33) % 2000 {
                std::hint::spin_loop();
            }
            let _ = worker.send_copy(to, b"more", [b"", b""], 0).expect("sends");
        }
        if !said_bye && (bye || Instant::now() > end) {
            let _ = worker.send_copy(to, b"bye", [b"", b""], 0).expect("sends");
            said_bye = true;
        }
        if bye {
            return tally;
        }
        timed_out = false;
        if worked || !fall_asleep(worker, ritual, &mut tally) {
            continue;
        }
        tally.sleeps += 1;
        timed_out = !readable(worker, SLEEP) && !readable(worker, Duration::ZERO);
    }
}

/// Exchanges messages for some seconds, falling asleep in the way that `UCRPC_RITUAL` names.
pub(super) fn rally_of_two() {
    let text = |name: &str| std::env::var(name).unwrap_or_default();
    let ritual = match text("UCRPC_RITUAL").as_str() {
        "bare" => Ritual::Bare,
        "once" => Ritual::Once,
        _ => Ritual::Twice,
    };
    let seconds = text("UCRPC_RALLY_SECONDS").parse().unwrap_or(5);
    let (tell_address, other_address) = std::sync::mpsc::channel::<Vec<u8>>();
    let (tell_mine, mine) = std::sync::mpsc::channel::<Vec<u8>>();
    let side = move |first: bool, tell: std::sync::mpsc::Sender<Vec<u8>>, hear: std::sync::mpsc::Receiver<Vec<u8>>| {
        let mut worker = Worker::new(crate::config::Lanes::All).expect("this test needs UCX");
        tell.send(worker.address().to_vec()).expect("the other side is here");
        let to = worker.connect(&hear.recv().expect("the other side is here")).expect("reachable");
        let _ = worker.send_copy(to, b"more", [b"", b""], 0).expect("sends");
        let end = Instant::now() + Duration::from_secs(seconds);
        let tally = rally(&mut worker, to, ritual, u64::from(first), end);
        println!("\nlanes {}", worker.endpoint_info(to));
        // The other side may still wait for the last message.
        let until = Instant::now() + Duration::from_secs(1);
        while Instant::now() < until {
            worker.progress();
        }
        worker.close(to);
        assert!(worker.shutdown(Instant::now() + Duration::from_secs(5)), "parked");
        tally
    };
    let other = std::thread::spawn(move || side(false, tell_address, mine));
    let ours = side(true, tell_mine, other_address);
    let theirs = other.join().expect("no panic");
    println!("\nRALLY {ritual:?} {ours:?} {theirs:?}");
    println!(
        "SLEEPS {} FOUND {} LATE {} JUST COME {} LOST {}",
        ours.sleeps + theirs.sleeps,
        ours.found + theirs.found,
        ours.found_late + theirs.found_late,
        ours.just_come + theirs.just_come,
        ours.lost + theirs.lost
    );
}

/// A dispatcher sleeps if a progress after arming returns zero, so none that has received a message may do that.
pub(super) fn arrivals_count_as_progress() {
    let mut pair = Pair::proven();
    for token in 0..20 {
        let [sender, receiver] = &mut pair.group.workers[..] else { panic!("a pair has two workers") };
        while receiver.poll_event().is_some() {}
        let _ = sender.send_copy(pair.ab, b"more", [b"", b""], token).expect("sends");

        let mut worked = 0;
        while !receiver.has_events() {
            sender.progress();
            worked = receiver.progress();
        }
        assert_ne!(worked, 0, "message {token}");
    }
    pair.end();
}
