//! The layers one by one, frames between two halves of one process, and what needs two processes has them.

mod budget;
mod constants;
mod filling;
mod frames;
mod hostile;
mod mappings;
mod oracle;
mod pieces;
mod processes;
mod segments;
mod shortage;

use std::{
    os::unix::net::UnixStream,
    sync::LazyLock,
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::*;
use crate::{
    Frame,
    event::poller::{Key, Poller},
    memory::budget::idle::{IDLE_BYTES, IdleBudget},
};

/// Longer than any machine needs for a wake-up.
const PATIENCE: Duration = Duration::from_secs(30);

/// Shared memory for these tests: frames of 1 MiB.
const TERMS: Terms = Terms { memory: 2 << 20, other_users: false, bells: true };

/// One side, with an epoll set as a dispatcher has it.
struct End {
    writer: Writer,
    reader: Reader,
    poller: Poller,
}

fn finish(mut opening: Opening) -> End {
    opening.show().expect("shared memory");
    let answer = loop {
        match opening.answer().expect("an honest peer") {
            Some(answer) => break answer,
            None => std::thread::yield_now(),
        }
    };
    let (writer, reader) = opening.finish(answer).expect("an honest peer");
    let (poller, _) = Poller::new().expect("an epoll set");
    if let Some(bell) = reader.bell() {
        poller.add_readable(&bell, Key { index: 0, generation: 0 }).expect("a descriptor");
    }
    poller.add(&reader.socket(), Key { index: 1, generation: 0 }).expect("a descriptor");
    End { writer, reader, poller }
}

/// Both ends of a connection. Without trust, each takes the other for another user.
fn pair_with(trusted: bool) -> [End; 2] {
    let budget = budget_of(|| IDLE_BYTES);
    pair_on(TERMS, |end| {
        end.count_against(budget);
        if !trusted {
            end.distrust();
        }
    })
}

/// A budget that other tests do not use.
fn budget_of(limit: fn() -> usize) -> &'static IdleBudget {
    // Leak checkers find the budgets here.
    static ALL: std::sync::Mutex<Vec<&'static IdleBudget>> = std::sync::Mutex::new(Vec::new());
    let budget = Box::leak(Box::new(IdleBudget::new(limit)));
    ALL.lock().expect("no panic").push(budget);
    budget
}

fn pair_on(terms: Terms, prepare: impl FnMut(&mut Opening)) -> [End; 2] {
    let (one, other) = UnixStream::pair().expect("a socket pair");
    let mut ends = [one, other].map(|socket| Opening::new(socket.into(), terms).expect("shared memory"));
    ends.iter_mut().for_each(prepare);
    ends.iter_mut().for_each(|end| end.show().expect("shared memory"));
    ends.map(finish)
}

fn pair() -> [End; 2] {
    pair_with(true)
}

impl End {
    /// Whether there was room.
    fn push(&mut self, header: &[u8], frame: &Frame) -> bool {
        match self.writer.push(header, frame).expect("an honest peer") {
            Push::Done => true,
            Push::Partly | Push::Full => false,
            Push::Later(error) => panic!("the system lacks something: {error}"),
        }
    }

    fn next(&mut self) -> Option<Received> {
        self.reader.receive().expect("an honest peer")
    }

    /// Waits, as a dispatcher does, until there is something to do. A wake-up that is lost becomes a failure.
    fn sleep(&mut self, waiting: Option<&Frame>) {
        if self.reader.arm(&mut self.writer, waiting).expect("an honest peer") {
            let started = Instant::now();
            self.poller.poll(PATIENCE);
            while self.poller.next().is_some() {}
            assert!(started.elapsed() < PATIENCE, "a wake-up was lost");
            self.reader.disarm();
        }
        self.reader.listen().expect("an honest peer");
    }

    /// Sleeps until a frame comes.
    fn wait(&mut self) -> Received {
        loop {
            if let Some(received) = self.next() {
                return received;
            }
            self.sleep(None);
        }
    }
}

/// The same numbers for the same seed.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        ((self.0 >> 33) as usize) % limit
    }

    /// Lengths around every boundary: words, records, buffers.
    fn length(&mut self) -> usize {
        match self.below(8) {
            0 => 0,
            1..=4 => self.below(200),
            5 => 8 << 10,
            6 => self.below(20 << 10),
            _ => self.below(300 << 10),
        }
    }
}

/// A frame whose bytes follow from its number.
fn frame(number: u64, head: usize, body: usize) -> Frame {
    static PATTERN: LazyLock<Bytes> = LazyLock::new(|| (0..3_u32 << 20).map(|at| (at * 7 + at / 251) as u8).collect());
    let start = number as usize * 31 % (1 << 18);
    let (head, body) = (PATTERN.slice(start..start + head), PATTERN.slice(start + head..start + head + body));
    if number.is_multiple_of(3) {
        let middle = body.len() / 2;
        return Frame::new(head, vec![body.slice(..middle), body.slice(middle..)]);
    }
    Frame::new(head, body)
}

fn assert_same(received: Received, header: &[u8], sent: Frame) -> [Bytes; 2] {
    assert_eq!(received.header(), header);
    let (head, body) = (received.head.into_bytes(), received.body.into_bytes());
    assert!(head == sent.head, "heads of {} and {} bytes differ", head.len(), sent.head.len());
    assert!(body == sent.body.into_bytes().expect("no pending body"), "bodies differ");
    [head, body]
}
