//! Frames that the other end of a connection checks.

use std::{
    sync::{
        Condvar, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use fastrand::Rng;
use testkit::{
    block_on::block_on,
    frames::{Sum, check_numbered, numbered, random_bytes, sizes_around},
};
use ucrpc::transport::{Connection, ErrorKind, Frame, SendError, Sender};

use super::report;

/// Whether [`collect`] may begin to read.
static READ: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());

const SENDERS: u32 = 4;
const FRAMES_OF_EACH: u32 = 100;

/// Sends heads and bodies of many sizes to the peer, and checks that it returns them.
pub(super) fn sizes(id: u64, connection: &mut Connection) {
    let bodies = sizes_around(1 << 20).into_iter().map(|size| (9, size));
    let heads = sizes_around(32 << 10).into_iter().map(|size| (size, 100));
    come_back(id, connection, bodies.chain(heads));
}

/// The same for heads around the length that fits into one packet of 1 KiB next to UCX's own headers. Over verbs, the
/// first body is eager and the second goes by rendezvous.
pub(super) fn heads(id: u64, connection: &mut Connection) {
    come_back(id, connection, (860..1010).step_by(4).flat_map(|head| [(head, 9000), (head, 16 << 10)]));
}

fn come_back(id: u64, connection: &mut Connection, sizes: impl Iterator<Item = (usize, usize)>) {
    let (start, mut count) = (Instant::now(), 0);
    for (head, body) in sizes {
        let frame = Frame::new(random_bytes(count, head), random_bytes(!count, body));
        let sum = Sum::of(&random_bytes(count, head), &random_bytes(!count, body));
        block_on(connection.send(frame)).expect("send");
        assert_eq!(Sum::of_frame(connection.blocking_recv().expect("receive")), sum, "{head} + {body} bytes");
        count += 1;
    }
    report("checked", &[("id", &id), ("count", &count), ("ms", &start.elapsed().as_millis())]);
    // The reader continues until the end of the connection.
    assert!(connection.blocking_recv().is_err(), "a frame too many");
}

/// Several threads send as much as they can.
pub(super) fn deliver(id: u64, connection: &mut Connection) {
    let full = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for number in 0..SENDERS {
            let (sender, full) = (connection.sender(), &full);
            scope.spawn(move || send_all(id, &sender, number, full));
        }
    });
    let count = SENDERS * FRAMES_OF_EACH;
    report("delivered", &[("id", &id), ("count", &count), ("full", &full.load(Ordering::Relaxed))]);
    assert!(connection.blocking_recv().is_err(), "nobody sends to this end");
}

fn send_all(connection: u64, sender: &Sender, id: u32, full: &AtomicU64) {
    let mut rng = Rng::with_seed(id.into());
    for number in 0..FRAMES_OF_EACH {
        let body = [0, 50, 3000, 40_000, 300_000][rng.usize(..5)];
        let mut frame = numbered(id, number, 8 + rng.usize(..40), body);
        while let Err(error) = sender.try_send(frame) {
            let SendError::Full(back) = error else { panic!("{error:?}") };
            if full.fetch_add(1, Ordering::Relaxed) == 0 {
                report("full", &[("id", &connection)]);
            }
            frame = back;
            block_on(sender.ready()).expect("still open");
        }
    }
}

/// Lets [`collect`] begin.
pub(super) fn read() {
    *READ.0.lock().expect("not poisoned") = true;
    READ.1.notify_all();
}

/// Reads when it is told to, and checks the frames. Reports their number when the connection ends.
pub(super) fn collect(id: u64, connection: &mut Connection) {
    drop(READ.1.wait_while(READ.0.lock().expect("not poisoned"), |read| !*read).expect("not poisoned"));
    let mut next = [0; SENDERS as usize];
    let end = loop {
        match connection.blocking_recv() {
            Ok(frame) => {
                let (sender, number) = check_numbered(frame);
                assert_eq!(number, next[sender as usize], "sender {sender} out of order");
                next[sender as usize] += 1;
            }
            Err(end) => break end,
        }
    };
    assert_eq!(end.kind(), ErrorKind::PeerClosed, "{end}");
    report("collected", &[("id", &id), ("count", &next.iter().sum::<u32>())]);
}
