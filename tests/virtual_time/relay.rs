//! The network: a relay between Unix sockets that splits and delays their bytes. The kernel delivers to such a socket
//! before `write` returns, so nothing depends on real time.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use crate::clock;

/// The longest time that a packet takes.
pub(crate) const MAX_DELAY: Duration = Duration::from_millis(3);

pub(crate) struct SimulatedRelay {
    listener: UnixListener,
    server: String,
    flows: Vec<Flow>,
}

impl SimulatedRelay {
    pub(crate) fn new(path: &str, server: &str) -> Self {
        let listener = UnixListener::bind(path).unwrap();
        listener.set_nonblocking(true).unwrap();
        Self { listener, server: server.to_owned(), flows: Vec::new() }
    }

    /// Closes all connections, and loses what was on its way.
    pub(crate) fn cut(&mut self) {
        self.flows.clear();
    }

    /// Moves what is due, and returns how long the relay has nothing to do.
    pub(crate) fn step(&mut self) -> Duration {
        if let Ok((client, _)) = self.listener.accept() {
            // Like a proxy, it accepts and then closes if the server is down.
            if let Ok(server) = UnixStream::connect(&self.server) {
                self.flows.extend([Flow::new(&client, &server), Flow::new(&server, &client)]);
            }
            return Duration::ZERO;
        }

        self.flows.retain(|flow| flow.from.is_some() || !flow.packets.is_empty());
        self.flows.iter_mut().map(Flow::step).min().unwrap_or(Duration::MAX)
    }
}

/// One direction of a connection.
struct Flow {
    /// `None` after the end of the stream.
    from: Option<UnixStream>,
    to: UnixStream,
    packets: VecDeque<Packet>,
}

struct Packet {
    due: Duration,
    /// It is empty for the end of the stream.
    bytes: Vec<u8>,
}

impl Flow {
    fn new(from: &UnixStream, to: &UnixStream) -> Self {
        from.set_nonblocking(true).unwrap();
        Self { from: Some(from.try_clone().unwrap()), to: to.try_clone().unwrap(), packets: VecDeque::new() }
    }

    fn step(&mut self) -> Duration {
        // Reading makes room for a writer, so the nodes get another turn before time passes.
        if self.receive() { Duration::ZERO } else { self.deliver() }
    }

    fn receive(&mut self) -> bool {
        let Some(from) = &mut self.from else { return false };
        let mut bytes = vec![0; 1 << fastrand::u32(3..17)];
        match from.read(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
            result => bytes.truncate(result.unwrap_or(0)),
        }

        if bytes.is_empty() {
            self.from = None;
        }
        self.packets.push_back(Packet { due: clock::now() + MAX_DELAY.mul_f64(fastrand::f64()), bytes });
        true
    }

    fn deliver(&mut self) -> Duration {
        let Some(packet) = self.packets.front_mut() else { return Duration::MAX };
        if packet.due > clock::now() {
            return packet.due - clock::now();
        }

        if packet.bytes.is_empty() {
            _ = self.to.shutdown(Shutdown::Write);
        }
        match self.to.write(&packet.bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Duration::MAX,
            Ok(written) if written < packet.bytes.len() => drop(packet.bytes.drain(..written)),
            _ => drop(self.packets.pop_front()),
        }
        Duration::ZERO
    }
}
