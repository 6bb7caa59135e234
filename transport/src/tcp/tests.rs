//! Helpers for the tests of this module: connected pairs, a sink that records frames, and frames with their bytes.

mod allocations;
mod edges;
mod foreign;
mod reading;
mod sockets;
mod writing;

use std::{net, os::fd::AsFd, os::unix, sync::Arc};

use bytes::{Bytes, BytesMut};
use mio::{Interest, Token, unix::SourceFd};

use super::*;
use crate::{
    buffer::{Buffers, RecvBuf, Target},
    error::{Error, ErrorKind},
    frame::{Body, Frame},
    framing::{Cut, Detect},
    proto::header::encode_prefix,
};

const LIMITS: ReadLimits = ReadLimits { max_head: 1 << 20, max_message: 8 << 20 };

/// Closes the peer's side, and waits until our side sees that. If another test starts a process at this moment, the
/// child briefly holds a copy of every descriptor.
fn hang_up(theirs: impl AsFd, ours: &Stream) {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    drop(theirs);
    let mut fds = [PollFd::new(ours, PollFlags::RDHUP)];
    let patience = Timespec { tv_sec: 20, tv_nsec: 0 };
    assert_eq!(poll(&mut fds, Some(&patience)).unwrap(), 1, "our side does not see that the peer has closed");
}

/// Our non-blocking stream, and the peer's blocking end.
fn unix_pair() -> (Stream, unix::net::UnixStream) {
    let (ours, theirs) = unix::net::UnixStream::pair().unwrap();
    ours.set_nonblocking(true).unwrap();
    (Stream::Unix(UnixStream::from_std(ours).into()), theirs)
}

fn tcp_pair() -> (Stream, net::TcpStream) {
    let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
    let theirs = net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    theirs.set_nodelay(true).unwrap();
    let (ours, _) = listener.accept().unwrap();
    ours.set_nonblocking(true).unwrap();
    ours.set_nodelay(true).unwrap();
    (Stream::Tcp(TcpStream::from_std(ours).into()), theirs)
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Sent {
    header: Vec<u8>,
    head: Vec<u8>,
    body: Vec<u8>,
}

/// A frame whose bytes depend on `seed` and their position, so that any mix-up is detected.
fn frame(seed: usize, head: usize, body: usize) -> Sent {
    let mut header = (head as u64).to_le_bytes().to_vec();
    header.resize([16, 20, 28, 32][seed % 4], seed as u8);
    // The bytes come from a table, because a debug build would spend most of its time on computing them.
    static TABLE: std::sync::LazyLock<Vec<u8>> =
        std::sync::LazyLock::new(|| (0..251 * 256_usize).map(|i| (i * 31 + i / 251) as u8).collect());
    let pattern = |salt: usize, len: usize| {
        let mut bytes = TABLE[(seed * 7 + salt * 1000) % TABLE.len()..].to_vec();
        while bytes.len() < len {
            bytes.extend_from_slice(&TABLE);
        }
        bytes.truncate(len);
        bytes
    };
    Sent { header, head: pattern(1, head), body: pattern(2, body) }
}

impl Sent {
    fn push_to(self, writer: &mut Writer) {
        writer.copy(&encode_prefix(self.header.len(), (self.head.len() + self.body.len()) as u64));
        writer.copy(&self.header);
        writer.push(Frame::new(self.head, self.body));
    }

    fn on_wire(&self) -> Vec<u8> {
        let payload = (self.head.len() + self.body.len()) as u64;
        let prefix = encode_prefix(self.header.len(), payload);
        [&prefix[..], &self.header, &self.head, &self.body].concat()
    }
}

/// What the sink does with a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Choice {
    /// Into memory from [`Sink::grow`].
    Pool,
    Own,
    Discard,
    /// Pause, then receive.
    Later,
    /// Pause, then refuse.
    LaterRefused,
}

struct Memory {
    choice: Box<dyn FnMut(u64) -> Choice>,
    plan_all: bool,
    headers: usize,
    placed: Vec<(Choice, u64)>,
    got: Vec<Sent>,
    /// How each body was delivered: `Own` for `Body::Buf`, otherwise `Pool`.
    kinds: Vec<Choice>,
    /// The header of the frame that is being read.
    header: Vec<u8>,
    starves: bool,
}

impl Memory {
    fn new(choice: impl FnMut(u64) -> Choice + 'static) -> Self {
        let (placed, got, kinds, header) = (vec![], vec![], vec![], vec![]);
        Self { choice: Box::new(choice), plan_all: false, headers: 0, placed, got, kinds, header, starves: false }
    }
}

fn target(len: u64) -> Target {
    // Longer than the body, so that it must be shortened.
    Target::new(Buffers::One(BytesMut::zeroed(len as usize + 3).into()), len).unwrap()
}

impl Sink for Memory {
    fn wants_plan(&self) -> bool {
        self.plan_all
    }

    fn on_header(&mut self, header: &[u8], _payload_len: u64) -> Result<u64, Error> {
        self.headers += 1;
        self.header = header.to_vec();
        Ok(u64::from_le_bytes(*header.first_chunk().unwrap()))
    }

    fn place(&mut self, _head: &Bytes, body_len: u64) -> Result<Destination, Error> {
        let choice = (self.choice)(body_len);
        self.placed.push((choice, body_len));
        Ok(match choice {
            Choice::Pool => Destination::Pool,
            Choice::Own => Destination::Into(target(body_len)),
            Choice::Discard => Destination::Nowhere,
            Choice::Later | Choice::LaterRefused => Destination::Later,
        })
    }

    /// Doubles the memory each time, and only after having refused once.
    fn grow(&mut self, buf: &mut RecvBuf, len: usize, _: bool) -> Result<bool, Error> {
        self.starves = !self.starves;
        if self.starves {
            return Ok(false);
        }
        let mut larger = BytesMut::zeroed(len.min(1000.max(2 * buf.len())));
        larger[..buf.len()].copy_from_slice(buf.as_slice());
        *buf = RecvBuf::Bytes(larger);
        Ok(true)
    }

    fn on_frame(&mut self, Frame { head, body }: Frame) -> Result<(), Error> {
        self.kinds.push(if matches!(body, Body::Buf(_)) { Choice::Own } else { Choice::Pool });
        let body = body.into_bytes().unwrap().to_vec();
        self.got.push(Sent { header: self.header.clone(), head: head.to_vec(), body });
        Ok(())
    }
}

/// Reads like a driver: continues at once when the budget is used up, and after answering a pause.
fn pump(
    reader: &mut Reader,
    stream: &Stream,
    scratch: &mut [u8],
    budget: usize,
    sink: &mut Memory,
) -> Result<ReadEnd, Error> {
    loop {
        match reader.read(stream, scratch, &mut budget.clone(), sink)? {
            ReadEnd::Budget | ReadEnd::Starved => {}
            ReadEnd::Paused => match *sink.placed.last().unwrap() {
                (Choice::Later, len) => reader.resume(Some(target(len))),
                _ => reader.resume(None),
            },
            end => return Ok(end),
        }
    }
}

/// A toy protocol: `u32` length of the head (including these eight bytes), `u32` length of the body, then head and
/// body.
struct Toy;

impl Framer for Toy {
    fn name(&self) -> &'static str {
        "toy"
    }

    fn detect(&self, _first: &[u8]) -> Detect {
        Detect::Yes
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        let Some(lengths) = bytes.first_chunk::<8>() else { return Cut::NeedMore(8) };
        let [h0, h1, h2, h3, b0, b1, b2, b3] = *lengths;
        let head = u32::from_be_bytes([h0, h1, h2, h3]) as usize;
        let body = u64::from(u32::from_be_bytes([b0, b1, b2, b3]));
        if head < 8 { Cut::Bad("head too short".into()) } else { Cut::Frame { head, body } }
    }
}

impl Toy {
    fn frame(seed: usize, head: usize, body: usize) -> Sent {
        let mut sent = frame(seed, head + 8, body);
        sent.header.clear();
        sent.head[..4].copy_from_slice(&(head as u32 + 8).to_be_bytes());
        sent.head[4..8].copy_from_slice(&(body as u32).to_be_bytes());
        sent
    }

    fn mode() -> Mode {
        Mode::Foreign(Arc::new(Self))
    }
}
