//! Random bursts with random pauses, so that sleeps, edges and frames happen in every order. Nothing may be late or
//! lost.

use std::{
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use fastrand::Rng;
use ucrpc_transport::{Connection, ConnectionConfig, DispatcherConfig, WaitPolicy};

use super::{Case, On};
use crate::{
    bed::{Bed, bed_with},
    tools::{block_for, block_on, check_numbered, eventually, numbered, scaled, soak_seconds},
};

pub const CASES: &[Case] = &[
    Case::all("a_soak_of_busy_dispatchers_loses_nothing", soak_busy),
    Case::all("a_soak_of_adaptive_dispatchers_loses_nothing", soak_adaptive).and_auto(),
    Case::all("a_soak_of_sleeping_dispatchers_loses_nothing", soak_event),
    Case::all("a_soak_of_mixed_dispatchers_loses_nothing", soak_mixed),
    Case::all("each_frame_wakes_a_sleeping_receiver", one_at_a_time),
    Case::on("frames_that_come_when_a_sleep_ends_do_not_count_as_lost", On::NoVerbs, at_the_end_of_sleeps),
];

/// Frames that one side sends at once.
const MOST: u64 = 40;

/// Frames that each sender sends at least.
const LEAST: u32 = 100;

/// Sends bursts until the soak is over. The last frame has the number `u32::MAX`.
fn send(end: &Connection, id: u32, until: Instant) -> impl FnOnce() + Send + 'static {
    let sender = end.sender();
    move || {
        let mut rng = Rng::with_seed(id.into());
        let mut number = 0;
        // On an overloaded machine, little happens in a short time.
        while Instant::now() < until || number < LEAST {
            for _ in 0..rng.u64(..MOST) {
                let body = match rng.u64(..20) {
                    0 => rng.u64(..400_000),
                    1..4 => rng.u64(..20_000),
                    _ => rng.u64(..200),
                };
                block_on(sender.send(numbered(id, number, 8, body as usize))).unwrap();
                number += 1;
            }
            match rng.u64(..6) {
                0 | 1 => {}
                2 => thread::yield_now(),
                3 => (0..rng.u64(..50_000)).for_each(|_| std::hint::spin_loop()),
                4 => thread::sleep(Duration::from_micros(rng.u64(..200))),
                _ => thread::sleep(Duration::from_micros(rng.u64(..5000))),
            }
        }
        block_on(sender.send(numbered(id, u32::MAX, 8, 0))).unwrap();
    }
}

/// Receives until the last frame. The detector would find a lost wake-up after 100 ms, but it must not be needed.
fn receive(end: &mut Connection, id: u32) -> u32 {
    for next in 0.. {
        let frame = block_for(Duration::from_secs(20), end.recv()).expect("frames go on coming").unwrap();
        match check_numbered(frame) {
            (from, u32::MAX) if from == id => return next,
            got => assert_eq!(got, (id, next)),
        }
    }
    unreachable!()
}

fn soak(bed: &Bed, client: WaitPolicy, server: WaitPolicy) {
    bed.client.set_wait_policy(client);
    bed.server.set_wait_policy(server);
    let until = Instant::now() + soak_seconds().unwrap_or(Duration::from_millis(scaled(250, 1500)));
    let config = ConnectionConfig::default().recv_window_frames(64);
    let mut listener = bed.listen_as(&config);
    let mut pairs: Vec<_> = (0..3).map(|_| bed.pair_on(&mut listener, &config)).collect();
    let frames = thread::scope(|scope| {
        let mut receiving = Vec::new();
        for (i, (client, server)) in pairs.iter_mut().enumerate() {
            let id = i as u32 * 2;
            scope.spawn(send(client, id, until));
            scope.spawn(send(server, id + 1, until));
            receiving.push(scope.spawn(move || receive(client, id + 1)));
            receiving.push(scope.spawn(move || receive(server, id)));
        }
        receiving.into_iter().map(|t| u64::from(t.join().unwrap())).sum::<u64>()
    });
    assert!(frames >= 6 * u64::from(LEAST), "only {frames} frames");
    for (client, _) in &pairs {
        block_on(client.close()).unwrap();
    }
    for dispatcher in [&bed.client, &bed.server] {
        let stats = dispatcher.stats();
        assert_eq!(stats.wake_detector_hits, 0, "{stats:#?}");
        eprintln!("{}: {frames} frames, {} sleeps of {}", bed.backend.name, stats.sleeps, dispatcher.name());
    }
}

const ADAPTIVE: WaitPolicy = WaitPolicy::Adaptive { spin: Duration::from_micros(50) };

fn soak_busy(bed: &Bed) {
    soak(bed, WaitPolicy::Busy, WaitPolicy::Busy);
}

fn soak_adaptive(bed: &Bed) {
    soak(bed, ADAPTIVE, ADAPTIVE);
}

fn soak_event(bed: &Bed) {
    soak(bed, WaitPolicy::Event, WaitPolicy::Event);
}

fn soak_mixed(bed: &Bed) {
    soak(bed, WaitPolicy::Adaptive { spin: Duration::from_micros(5) }, WaitPolicy::Event);
}

/// Nothing else wakes the receiver, so no other traffic hides a lost wake-up, as it often does in a soak.
fn one_at_a_time(bed: &Bed) {
    bed.server.set_wait_policy(WaitPolicy::Event);
    let (client, mut server) = bed.pair(&ConnectionConfig::default().keepalive(None));

    for number in 0..50 {
        let sleeps = bed.server.stats().sleeps;
        block_on(client.send(numbered(0, number, 8, 0))).unwrap();
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, number));
        eventually("the receiver sleeps again", || bed.server.stats().sleeps > sleeps);
    }
    assert_eq!(bed.server.stats().wake_detector_hits, 0);
}

/// Sends each frame when the detector is about to end the receiver's sleep.
fn at_the_end_of_sleeps(bed: &Bed) {
    const DETECTOR: Duration = Duration::from_millis(4);
    let config = DispatcherConfig::default().wait(WaitPolicy::Event).detector(DETECTOR);
    let bed = bed_with(bed.backend, &config, &DispatcherConfig::default());
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let mut excused = 0;

    // How often the detector comes first depends on the machine.
    for number in 0.. {
        let ended = bed.server.stats().detector_timeouts;
        if ended >= 100 {
            break;
        }
        assert!(number < 10_000, "the detector has ended only {ended} sleeps");
        thread::sleep(DETECTOR + Duration::from_micros(number % 100));
        let took = time_to_announce(&client);
        server.blocking_recv().unwrap();

        // Over UCX, the detector waits only a while for a sender that was preempted between its frame and the wake-up.
        let stats = bed.server.stats();
        if took >= DETECTOR / 2 && bed.backend.transport == "ucx" {
            excused = stats.wake_detector_hits;
        }
        assert_eq!(stats.wake_detector_hits, excused, "{stats:#?}");
    }
}

/// Sends a frame, and returns the time until its dispatcher has gone on to other work.
fn time_to_announce(client: &Connection) -> Duration {
    let started = Instant::now();
    block_on(client.send_tracked(&b"now"[..]).unwrap()).unwrap();

    let (report, took) = mpsc::channel();
    client.dispatcher().spawn_task(move || async move { report.send(started.elapsed()).unwrap() });
    took.recv().unwrap()
}
