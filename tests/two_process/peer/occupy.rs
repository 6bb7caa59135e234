//! Uses an open connection until it ends, and proves that every operation has ended with it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{Receiver, Sender as Tell, channel},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use testkit::block_on::block_on;
use ucrpc::transport::{Body, Connection, Error, Frame, Result, SendError, Sender, Sent};

use super::{messages, report};
use crate::process::now_us;

/// How long pending operations may take to end after their connection, on a busy machine or in a guest without KVM.
const PENDING: Duration = Duration::from_secs(10);

/// The numbers of operations that have begun and ended.
#[derive(Default)]
struct Tally {
    sends: AtomicU64,
    sends_ok: AtomicU64,
    sends_failed: AtomicU64,
    fetches: AtomicU64,
    fetches_ok: AtomicU64,
    fetches_failed: AtomicU64,
    received: AtomicU64,
    /// How many operations of other kinds are pending, by name.
    pending: Mutex<BTreeMap<&'static str, i64>>,
    latest: AtomicU64,
    stop: AtomicBool,
}

impl Tally {
    /// Counts an operation while it runs.
    fn during<T>(&self, name: &'static str, operation: impl FnOnce() -> T) -> T {
        self.add(name, 1);
        let value = operation();
        self.add(name, -1);
        value
    }

    fn add(&self, name: &'static str, n: i64) {
        *self.pending.lock().expect("not poisoned").entry(name).or_default() += n;
        self.latest.fetch_max(now_us(), Ordering::Relaxed);
    }

    /// The operations that have not ended. Empty if there are none.
    fn left(&self) -> String {
        let get = |counter: &AtomicU64| counter.load(Ordering::Acquire);
        let sends = get(&self.sends) - get(&self.sends_ok) - get(&self.sends_failed);
        let fetches = get(&self.fetches) - get(&self.fetches_ok) - get(&self.fetches_failed);
        let mut left = Vec::new();
        left.extend((sends > 0).then(|| format!("{sends} sends")));
        left.extend((fetches > 0).then(|| format!("{fetches} fetches")));
        let pending = self.pending.lock().expect("not poisoned");
        left.extend(pending.iter().filter(|(_, n)| **n != 0).map(|(name, n)| format!("{n} {name}")));
        left.join(", ")
    }
}

/// Uses a connection until it ends, and reports how that went.
pub(super) fn run(id: u64, connection: Connection, mode: &str, forget: impl FnOnce()) {
    let tally = Arc::new(Tally::default());
    let sender = connection.sender();
    // In every mode, one thread waits for the end of the connection.
    let (end_at, ended) = channel();
    spawn(&tally, "closed", {
        let sender = sender.clone();
        move |_| drop(end_at.send((block_on(sender.closed()), now_us())))
    });
    match mode {
        "echo" => spawn(&tally, "recv", move |tally| echo(connection, tally)),
        "load" => load(connection, &tally),
        "ping" => ping(id, connection, &tally),
        "flood" => flood(connection, &tally),
        "sizes" => check(&tally, connection, move |connection| messages::sizes(id, connection)),
        "heads" => check(&tally, connection, move |connection| messages::heads(id, connection)),
        "deliver" => check(&tally, connection, move |connection| messages::deliver(id, connection)),
        "collect" => check(&tally, connection, move |connection| messages::collect(id, connection)),
        // Nobody reads, but keep the connection until it ends.
        "deaf" => spawn(&tally, "deaf", {
            let sender = sender.clone();
            move |_| {
                block_on(sender.closed());
                drop(connection);
            }
        }),
        "idle" => spawn(&tally, "recv", move |tally| receive(connection, tally, false)),
        other => panic!("unknown mode {other:?}"),
    }
    let (end, at): (Error, u64) = ended.recv().expect("the thread sends before it ends");
    tally.stop.store(true, Ordering::Release);
    forget();
    let deadline = Instant::now() + PENDING;
    while !tally.left().is_empty() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    let stats = sender.stats();
    let counts = format!(
        "sent {} + {} failed, fetched {} + {} failed, received {}, rendezvous {} out {} in",
        tally.sends_ok.load(Ordering::Acquire),
        tally.sends_failed.load(Ordering::Acquire),
        tally.fetches_ok.load(Ordering::Acquire),
        tally.fetches_failed.load(Ordering::Acquire),
        tally.received.load(Ordering::Acquire),
        stats.rendezvous_sent,
        stats.rendezvous_received,
    );
    drop(sender);
    report(
        "ended",
        &[
            ("id", &id),
            ("kind", &format!("{:?}", end.kind())),
            ("at", &at),
            ("lost", &super::late::before(at)),
            ("latest", &tally.latest.load(Ordering::Acquire)),
            ("pending", &tally.left()),
            ("rendezvous", &(stats.rendezvous_sent + stats.rendezvous_received)),
            ("frames", &(stats.frames_sent + stats.frames_received)),
            ("counts", &counts),
            ("text", &end),
        ],
    );
}

fn spawn(tally: &Arc<Tally>, name: &'static str, work: impl FnOnce(&Tally) + Send + 'static) {
    let tally = tally.clone();
    tally.add(name, 1);
    std::thread::spawn(move || {
        work(&tally);
        tally.add(name, -1);
    });
}

fn check(tally: &Arc<Tally>, mut connection: Connection, work: impl FnOnce(&mut Connection) + Send + 'static) {
    spawn(tally, "check", move |_| work(&mut connection));
}

fn echo(mut connection: Connection, tally: &Tally) {
    while let Ok(frame) = connection.blocking_recv() {
        tally.received.fetch_add(1, Ordering::AcqRel);
        if block_on(connection.send(frame)).is_err() {
            break;
        }
    }
    // Read the frames that had arrived.
    while connection.blocking_recv().is_ok() {}
}

/// Receives frames, and fetches the bodies that the plan has postponed.
fn receive(mut connection: Connection, tally: &Tally, fetch: bool) {
    while let Ok(frame) = connection.blocking_recv() {
        tally.received.fetch_add(1, Ordering::AcqRel);
        let Body::Pending(body) = frame.body else { continue };
        if !fetch {
            continue;
        }
        tally.fetches.fetch_add(1, Ordering::AcqRel);
        let counter = match block_on(body.fetch_pooled()) {
            Ok(_) => &tally.fetches_ok,
            Err(_) => &tally.fetches_failed,
        };
        counter.fetch_add(1, Ordering::AcqRel);
    }
}

/// Sends small and large frames to the peer, checks that it returns them, and reports their number.
fn ping(id: u64, mut connection: Connection, tally: &Arc<Tally>) {
    spawn(tally, "ping", move |_| {
        let mut said = Instant::now();
        for n in 0_u64.. {
            let head = Bytes::from(n.to_le_bytes().to_vec());
            let body = Bytes::from(vec![n as u8; [0, 100, 40_000, 100_000, 300_000][n as usize % 5]]);
            let sent = block_on(connection.send(Frame::new(head.clone(), body.clone())));
            let Ok(frame) = sent.and_then(|()| connection.blocking_recv()) else { return };
            assert_eq!((frame.head, frame.body.into_bytes().expect("a body")), (head, body), "another frame came back");
            if n == 0 || said.elapsed() > Duration::from_millis(100) {
                said = Instant::now();
                report("echoed", &[("id", &id), ("count", &(n + 1)), ("at", &now_us())]);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    });
}

/// Lengths of the bodies under load. On every backend, some go eagerly and some by rendezvous, and the application
/// fetches some later.
const BODIES: [usize; 6] = [0, 100, 5_000, 40_001, 300_006, 1_000_010];

/// Reports when a connection under load has sent and received bodies of every length.
pub(super) fn until_loaded(sender: &Sender) {
    let moved = || sender.stats().frames_sent.min(sender.stats().frames_received);
    while moved() < 4 * BODIES.len() as u64 && sender.is_open() {
        std::thread::sleep(Duration::from_millis(1));
    }
    report("loaded", &[]);
}

/// Sends in both directions as fast as possible: tracked sends, waits for room, and fetches.
fn load(connection: Connection, tally: &Arc<Tally>) {
    let sender = connection.sender();
    spawn(tally, "recv", move |tally| receive(connection, tally, true));
    let (tell, hear) = channel();
    spawn(tally, "send", move |tally| drop(stream(&sender, tally, &tell)));
    spawn(tally, "sent", move |tally| settle(&hear, tally));
}

/// Waits for every tracked send to end.
fn settle(hear: &Receiver<Sent>, tally: &Tally) {
    for sent in hear {
        let counter = if block_on(sent).is_ok() { &tally.sends_ok } else { &tally.sends_failed };
        counter.fetch_add(1, Ordering::AcqRel);
    }
}

fn stream(sender: &Sender, tally: &Tally, tell: &Tell<Sent>) -> Result<()> {
    for n in 0_usize.. {
        let mut frame = Frame::new(vec![n as u8; 24], vec![n as u8; BODIES[n % BODIES.len()]]);
        loop {
            match sender.send_tracked(frame) {
                Ok(sent) => {
                    tally.sends.fetch_add(1, Ordering::AcqRel);
                    let _ = tell.send(sent);
                    break;
                }
                Err(SendError::Full(back)) => frame = back,
                Err(SendError::Closed(_, error) | SendError::TooLarge(_, error) | SendError::Invalid(_, error)) => {
                    return Err(error);
                }
            }
            tally.during("ready", || block_on(sender.ready()))?;
        }
        if tally.stop.load(Ordering::Acquire) {
            break;
        }
    }
    Ok(())
}

/// Sends one frame that is larger than the other side allows, as if the agreed limit were higher.
fn flood(connection: Connection, tally: &Arc<Tally>) {
    let sender = connection.sender();
    spawn(tally, "recv", move |tally| receive(connection, tally, false));
    spawn(tally, "send", move |_| {
        let size = sender.info().map_or(0, |info| info.max_message.min(200 << 20));
        let body = Bytes::from(vec![7; size as usize - 64]);
        let _ = block_on(sender.send(Frame::new(Bytes::new(), body)));
    });
}
