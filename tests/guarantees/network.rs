//! A proxy between the client and the server, with a delay and a bounded buffer for each direction of each connection.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use crate::clock;
use crate::settings::time;

/// How many reads a direction holds.
const PACKETS: usize = 4;

/// The first bytes of a side connection.
const SIDE: &[u8] = b"UCRS";

pub(crate) struct Network {
    listener: TcpListener,
    /// The port to which new connections go.
    pub(crate) server: u16,
    pairs: Vec<Pair>,
    refuses: bool,
    /// How long each byte to the server takes.
    pub(crate) byte_time: Duration,
}

/// A connection.
struct Pair {
    /// `None` until its first bytes have come.
    is_side: Option<bool>,
    opened: Duration,
    has_call: bool,
    is_stalled: bool,
    /// To the server, and to the client.
    ways: [Way; 2],
    sockets: [TcpStream; 2],
}

#[derive(Default)]
struct Way {
    held_until: Duration,
    delay: Duration,
    /// When a slow link has carried the last packet.
    busy_until: Duration,
    /// Each with the time when it is due. An empty one is the end of the stream.
    packets: VecDeque<(Duration, Vec<u8>)>,
    has_delivered: bool,
    has_ended: bool,
}

impl Default for Network {
    fn default() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self { listener, server: 0, pairs: Vec::new(), refuses: false, byte_time: Duration::ZERO }
    }
}

/// Each fault hits a random connection of its kind, and returns false if there is none.
impl Network {
    pub(crate) fn port(&self) -> u16 {
        self.listener.local_addr().unwrap().port()
    }

    /// Closes the next connection before its handshake, as a server does that is still starting.
    pub(crate) fn refuse(&mut self) {
        self.refuses = true;
    }

    fn choose(&self, is_side: bool) -> Option<usize> {
        fastrand::choice(Vec::from_iter((0..self.pairs.len()).filter(|at| self.pairs[*at].is_side == Some(is_side))))
    }

    /// Drops what is under way. Each end learns of that at a time of its own.
    pub(crate) fn cut(&mut self, is_side: bool) -> bool {
        self.choose(is_side).map(|at| self.pairs[at].end_after(Duration::ZERO)).is_some()
    }

    /// Carries no more bytes of a side connection, and ends it after this time.
    pub(crate) fn forget_side(&mut self, lasts: Duration) {
        self.choose(true).into_iter().for_each(|at| self.pairs[at].end_after(lasts));
    }

    /// Holds back one direction.
    pub(crate) fn hold(&mut self, is_side: bool, lasts: Duration) -> bool {
        let way = self.choose(is_side).map(|at| &mut self.pairs[at].ways[fastrand::usize(..2)]);
        way.map(|way| way.held_until = way.held_until.max(clock::now() + lasts)).is_some()
    }

    pub(crate) fn held_until(&self) -> Duration {
        self.pairs.iter().flat_map(|pair| &pair.ways).map(|way| way.held_until).max().unwrap_or_default()
    }

    /// A stalled handshake looks like a paused server, for which a channel waits. So this spares a connection that has carried no call.
    pub(crate) fn stall(&mut self) -> bool {
        self.choose(false).filter(|at| self.pairs[*at].has_call).map(|at| self.pairs[at].is_stalled = true).is_some()
    }

    pub(crate) fn has_stalled(&self) -> bool {
        self.pairs.iter().any(|pair| pair.is_stalled)
    }

    /// Returns true if a connection has been open for longer than any delay, and its server has got no byte yet.
    pub(crate) fn has_unused(&self) -> bool {
        let is_old = |pair: &Pair| clock::now() > pair.opened + Duration::from_millis(100);
        self.pairs.iter().any(|pair| is_old(pair) && !pair.ways[0].has_delivered)
    }

    pub(crate) fn cut_stalled(&mut self) {
        self.pairs.retain(|pair| !pair.is_stalled);
    }

    /// Moves what is due, and returns how long there is nothing to do.
    pub(crate) fn step(&mut self) -> Duration {
        if let Ok((client, _)) = self.listener.accept() {
            if std::mem::take(&mut self.refuses) {
                return Duration::ZERO;
            }
            let sockets = [client, TcpStream::connect(("127.0.0.1", self.server)).unwrap()];
            sockets.iter().for_each(|socket| socket.set_nonblocking(true).unwrap());
            let way = || Way { delay: Duration::from_micros(100 << fastrand::u32(..7)), ..Way::default() };
            self.pairs.push(Pair {
                is_side: None,
                opened: clock::now(),
                has_call: false,
                is_stalled: false,
                ways: [way(), way()],
                sockets,
            });
            return Duration::ZERO;
        }

        self.pairs.retain(|pair| !pair.ways.iter().all(|way| way.has_ended && way.packets.is_empty()));
        let mut idle_for = Duration::MAX;
        for Pair { is_side, has_call, ways, sockets, .. } in self.pairs.iter_mut().filter(|pair| !pair.is_stalled) {
            for (at, way) in ways.iter_mut().enumerate() {
                let byte_time = if at == 0 { self.byte_time } else { Duration::ZERO };
                idle_for = idle_for.min(way.step(&sockets[at], &sockets[1 - at], byte_time));
            }
            if let Some((_, first)) = ways[0].packets.front() {
                is_side.get_or_insert(first.starts_with(SIDE));
                *has_call = *has_call || first.windows(4).take(200).any(|bytes| bytes == b"PRPC");
            }
        }
        idle_for
    }
}

impl Pair {
    fn end_after(&mut self, lasts: Duration) {
        self.is_stalled = false;
        for way in &mut self.ways {
            let packets = [(clock::now() + lasts + time(16), Vec::new())].into();
            *way = Way { packets, has_ended: true, ..Way::default() };
        }
    }
}

impl Way {
    fn step(&mut self, mut from: &TcpStream, mut to: &TcpStream, byte_time: Duration) -> Duration {
        let now = clock::now();
        if !self.has_ended && self.packets.len() < PACKETS {
            let mut bytes = [0; 64 << 10];
            match from.read(&mut bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => {
                    let len = result.unwrap_or(0);
                    self.has_ended = len == 0;
                    self.busy_until = self.busy_until.max(now) + byte_time * len as u32;
                    self.packets.push_back((self.busy_until + self.delay, bytes[..len].to_vec()));
                    return Duration::ZERO;
                }
            }
        }

        let Some((due, bytes)) = self.packets.front_mut() else { return Duration::MAX };
        if self.held_until.max(*due) > now {
            return self.held_until.max(*due) - now;
        }
        if bytes.is_empty() {
            _ = to.shutdown(Shutdown::Write);
        }
        self.has_delivered = true;
        match to.write(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Duration::MAX,
            Ok(written) if written < bytes.len() => drop(bytes.drain(..written)),
            _ => drop(self.packets.pop_front()),
        }
        Duration::ZERO
    }
}
