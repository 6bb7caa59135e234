//! Five processes under load. Four of them get into trouble, and a sixth joins.
//!
//! With `UCRPC_CHART=FILE`, the same happens to a channel that takes turns, and both are drawn.

use measure::plot::{Panel, Series, draw};
use rustix::process::Signal;
use ucrpc::Origin;
use ucrpc::cluster::Balance;

use super::etcd::Etcd;
use super::processes::ReplicaProcess;
use super::*;
use crate::bed::cases;

pub const CASES: &[Case] = cases![etcd_and_a_file_lead_through_five_troubles];

/// Calls a second. A server takes 2 ms for each, so it can answer 500.
const RATE: u32 = 600;
const SECONDS: u32 = 10;

/// When each trouble begins, in seconds.
const MARKS: [(u32, &str); 5] =
    [(1, "killed"), (2, "stopped for 0.7 s"), (4, "10x slower"), (6, "restarted"), (8, "added")];

struct Ended {
    began: Duration,
    took: Duration,
    repeatable: bool,
    /// 0 for the file, 1 for etcd.
    channel: usize,
    server: Result<u8, Status>,
}

/// Makes calls at a fixed rate, and waits for them. On a busy machine, it goes on until the servers that start last have answered
/// on both channels.
fn load(bed: &Bed, channels: &[Channel; 2], start: Instant) -> Vec<Ended> {
    let (ends, ended) = std::sync::mpsc::channel::<Ended>();
    let (mut calls, mut missing) = (Vec::new(), vec![(0, b'R'), (1, b'R'), (0, b'n'), (1, b'n')]);
    for number in 0..3 * RATE * SECONDS {
        for call in ended.try_iter() {
            missing.retain(|(channel, server)| call.channel != *channel || call.server != Ok(*server));
            calls.push(call);
        }
        if number >= RATE * SECONDS && missing.is_empty() {
            break;
        }
        std::thread::sleep((SECOND * number / RATE).saturating_sub(start.elapsed()));
        let (began, channel, repeatable, ends) = (start.elapsed(), number as usize % 2, number % 4 < 2, ends.clone());
        let call = call(&channels[channel]).repeatable(repeatable).timeout(3 * SECOND).into_future();
        bed.client.spawn_task(move || async move {
            let server = call.await.map(|answer| answer.payload[0]);
            ends.send(Ended { began, took: start.elapsed() - began, repeatable, channel, server }).unwrap();
        });
    }
    drop(ends);
    calls.extend(ended);
    calls
}

/// Returns the calls, and when the killed server was dead.
fn run(bed: &Bed, balance: Balance) -> (Vec<Ended>, Duration) {
    let (etcd, directory, mut registrations) = (Etcd::new(bed), tempfile::tempdir().unwrap(), Vec::new());
    let (path, mut lines) = (directory.path().join("servers"), String::new());
    let mut add = |name| {
        let server = ReplicaProcess::start(bed, bed.fixed_address(), name, 2);
        lines += &format!("{}\n", server.address);
        std::fs::write(&path, &lines).unwrap();
        registrations.push(ucrpc_names::register(&etcd.name(), &server.address, 10 * SECOND).unwrap());
        server
    };
    let [killed, stopped, slow, mut restarted, _untouched] = ["k", "s", "l", "r", "u"].map(&mut add);
    let names = [format!("file://{}", path.display()), etcd.name()];
    let channels = names.map(|name| open(bed, ucrpc_names::cluster(name).unwrap().balance(balance)));
    let start = Instant::now();
    let until = |second: u32| std::thread::sleep((SECOND * second).saturating_sub(start.elapsed()));
    std::thread::scope(|scope| {
        let calls = scope.spawn(|| load(bed, &channels, start));
        until(MARKS[0].0);
        // So that it dies with calls in flight.
        killed.signal(Signal::STOP);
        std::thread::sleep(30 * MS);
        drop(killed);
        let death = start.elapsed();
        until(MARKS[1].0);
        stopped.signal(Signal::STOP);
        std::thread::sleep(700 * MS);
        stopped.signal(Signal::CONT);
        until(MARKS[2].0);
        slow.set_millis(20);
        until(MARKS[3].0);
        restarted.stop_in_order();
        restarted = ReplicaProcess::start(bed, &restarted.address, "R", 2);
        until(MARKS[4].0);
        let _new = add("n");
        (calls.join().unwrap(), death)
    })
}

/// Milliseconds.
fn p99(calls: &[Ended]) -> f64 {
    let mut times: Vec<_> = calls.iter().map(|call| call.took).collect();
    times.sort_unstable();
    times[times.len() * 99 / 100].as_secs_f64() * 1e3
}

fn failed(calls: &[Ended]) -> f64 {
    calls.iter().filter(|call| call.server.is_err()).count() as f64
}

fn etcd_and_a_file_lead_through_five_troubles(bed: &Bed) {
    let (calls, death) = run(bed, Balance::P2c);
    for Ended { began, took, repeatable, server, .. } in &calls {
        let Err(status) = server else { continue };
        // Calls go to the dead server until the client's dispatcher has had a CPU to notice its end.
        let was_in_flight = *began < death + 700 * MS && *began + *took > SECOND * MARKS[0].0;
        assert!(was_in_flight && !repeatable && status.origin() == Origin::Connection, "at {began:?}: {status:?}");
    }
    for channel in 0..2 {
        let answers = |name, from| {
            calls.iter().filter(|c| c.channel == channel && c.server == Ok(name) && c.began > SECOND * from).count()
        };
        let [back, restarted, new, slow] = [(b's', 3), (b'R', 6), (b'n', 8), (b'l', 5)].map(|(n, at)| answers(n, at));
        println!("answers: {back} after the stop, {restarted} after the restart, {new} new, {slow} slow");
        assert!(back > 0 && restarted > 0 && new > 0 && slow < calls.len() / 40);
    }
    if let Some(file) = std::env::var_os("UCRPC_CHART") {
        chart(file.as_ref(), [("better of two", calls), ("round robin", run(bed, Balance::Turns).0)]);
    }
}

fn chart(file: &std::path::Path, runs: [(&str, Vec<Ended>); 2]) {
    let marks = || MARKS.map(|(second, name)| (second.into(), name)).to_vec();
    let mut panels =
        [Panel::new("p99 latency", "ms").over_time(marks()), Panel::new("Failed", "calls").over_time(marks())];
    for (colour, (name, mut calls)) in runs.into_iter().enumerate() {
        let name = format!("{name}: {} of {} calls failed, p99 {:.0} ms", failed(&calls), calls.len(), p99(&calls));
        println!("{name}");
        calls.sort_by_key(|call| call.began);
        for (panel, value) in panels.iter_mut().zip([p99, failed]) {
            let points = calls.chunks(RATE as usize / 4).map(|calls| (calls[0].began.as_secs_f64(), value(calls)));
            panel.series.push(Series { name: name.clone(), colour, dashed: false, points: points.collect() });
        }
    }
    let about = format!(
        "{RATE} calls a second of 2 ms each, timeout 3 s, no hedges. A point is 250 ms of calls, by their start."
    );
    draw(file, "Five servers under load, and five events", &about, &panels).unwrap();
}
