//! A relayed connection that a test disturbs while it runs.

use std::{
    io::{Read, Write},
    net::{Shutdown, SocketAddr},
    sync::{Condvar, Mutex},
    thread,
    time::Duration,
};

use socket2::{Socket, TcpKeepalive, Type};

use super::{Link, lose_packets};

/// A read below this length passes a hold, because it may be only a heartbeat.
const HELD_FROM: usize = 1000;

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Party {
    Client,
    Server,
}

/// The two TCP sockets of one relayed connection.
pub struct Pair {
    link: Link,
    server: Socket,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    holds_data: bool,
    holds_close: bool,
    has_held_data: bool,
}

impl Link {
    /// Connects to the server. Returns `None` if that is down.
    pub fn into_pair(self) -> Option<Pair> {
        let server = Socket::new(self.relay.server.domain(), Type::STREAM, None).unwrap();
        server.connect(&self.relay.server).ok()?;
        Some(Pair { link: self, server, state: Mutex::default(), changed: Condvar::new() })
    }
}

impl Pair {
    /// The relay counts its connections from zero.
    pub fn number(&self) -> usize {
        self.link.number
    }

    /// The address of the client's own socket, for as long as that is connected.
    pub fn client_address(&self) -> Option<SocketAddr> {
        self.link.client.peer_addr().ok()?.as_socket()
    }

    /// Copies in both directions until they end. Each read of up to 64 KiB first waits as long as `delay` says for its sender.
    pub fn forward(&self, delay: impl Fn(Party) -> Duration + Sync) {
        thread::scope(|scope| {
            scope.spawn(|| self.copy(&self.server, &self.link.client, || delay(Party::Server)));
            self.copy(&self.link.client, &self.server, || delay(Party::Client));
        });
    }

    /// While `holds` is true, a direction stops at its first read that is longer than a heartbeat.
    pub fn hold_data(&self, holds: bool) {
        self.change(|state| state.holds_data = holds);
    }

    /// Returns true if [`Self::hold_data`] has stopped a direction.
    pub fn has_held_data(&self) -> bool {
        self.state.lock().unwrap().has_held_data
    }

    /// While `holds` is true, neither party learns that the other's socket has ended.
    pub fn hold_close(&self, holds: bool) {
        self.change(|state| state.holds_close = holds);
    }

    /// Resets the socket of one party. The other party then sees its own close.
    pub fn reset(&self, party: Party) {
        let socket = if party == Party::Client { &self.link.client } else { &self.server };
        // Some kernels do not disconnect a socket on which a thread waits.
        if rustix::net::connect_unspec(socket).is_err() {
            _ = socket.shutdown(Shutdown::Both);
        }
    }

    /// Loses every packet of both parties, until [`Self::deliver_packets`] is called.
    pub fn lose_packets(&self) {
        [&self.link.client, &self.server].into_iter().for_each(lose_packets);
    }

    pub fn deliver_packets(&self) {
        // A party may have given up, and its reset is lost. The other party's heartbeats end at the relay, so only these probes find that.
        let second = Duration::from_secs(1);
        let probes = TcpKeepalive::new().with_time(second).with_interval(second).with_retries(100);
        for socket in [&self.link.client, &self.server] {
            if socket.detach_filter().is_ok() {
                _ = socket.set_tcp_keepalive(&probes);
            }
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().unwrap());
        self.changed.notify_all();
    }

    fn wait_while(&self, condition: impl FnMut(&mut State) -> bool) {
        drop(self.changed.wait_while(self.state.lock().unwrap(), condition));
    }

    fn copy(&self, mut from: &Socket, mut to: &Socket, delay: impl Fn() -> Duration) {
        _ = to.set_tcp_nodelay(true);

        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            if len >= HELD_FROM {
                self.wait_while(|state| {
                    state.has_held_data |= state.holds_data;
                    state.holds_data
                });
            }
            thread::sleep(delay());
            // If this fails, the other direction passes the end on, behind what it has read.
            _ = to.write_all(&buffer[..len]);
        }

        self.wait_while(|state| state.holds_close);
        _ = to.shutdown(Shutdown::Write);
    }
}
