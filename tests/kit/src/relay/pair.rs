//! A relayed connection that a test disturbs while it runs.

use std::{
    io::{Read, Write},
    net::{Shutdown, SocketAddr},
    sync::{Arc, Condvar, Mutex},
    thread,
    time::Duration,
};

use socket2::{SockAddr, Socket, Type};

use super::Link;

/// A read below this length passes [`Pair::hold_data`], because it may be only a heartbeat.
const HELD_FROM: usize = 1000;

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Party {
    Client,
    Server,
}

impl Party {
    fn other(self) -> Self {
        if self == Self::Client { Self::Server } else { Self::Client }
    }
}

/// The two TCP sockets of one relayed connection. Each direction ends by itself.
pub struct Pair {
    link: Link,
    server: Socket,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Reads of at least this length wait.
    held_from: Option<usize>,
    /// How many directions wait with such a read.
    held: usize,
    has_held_data: bool,
    holds_close: bool,
    is_cut: bool,
}

impl State {
    fn holds(&self, len: usize) -> bool {
        !self.is_cut && self.held_from.is_some_and(|shortest| len >= shortest)
    }
}

impl Link {
    /// Connects to the relay's server. Returns `None` if that is down.
    pub fn into_pair(self) -> Option<Arc<Pair>> {
        let server = self.relay.server.clone();
        self.into_pair_with(server)
    }

    /// Connects to the server at `address`, as a load balancer would. Returns `None` if that is down.
    pub fn into_pair_with(self, address: impl Into<SockAddr>) -> Option<Arc<Pair>> {
        let address = address.into();
        let server = Socket::new(address.domain(), Type::STREAM, None).ok()?;
        server.connect(&address).ok()?;
        _ = server.set_tcp_nodelay(true);
        _ = self.client.set_tcp_nodelay(true);

        let pair = Arc::new(Pair { link: self, server, state: Mutex::default(), changed: Condvar::new() });
        pair.link.relay.pairs.lock().unwrap().push(Arc::downgrade(&pair));
        Some(pair)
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
        self.forward_through(|sender, _| thread::sleep(delay(sender)));
    }

    /// Copies in both directions until they end. `filter` first gets the sender and the bytes of each read of up to 64 KiB. It may
    /// change them, clear them to lose them, or block.
    pub fn forward_through(&self, filter: impl Fn(Party, &mut Vec<u8>) + Sync) {
        thread::scope(|scope| {
            scope.spawn(|| self.copy(Party::Server, |bytes| filter(Party::Server, bytes)));
            self.copy(Party::Client, |bytes| filter(Party::Client, bytes));
        });
    }

    /// While `holds` is true, a direction stops at its first read that is longer than a heartbeat.
    pub fn hold_data(&self, holds: bool) {
        self.hold_reads(holds.then_some(HELD_FROM));
    }

    /// Stops each direction at its first read of at least `shortest` bytes. `None` lets both go on.
    pub fn hold_reads(&self, shortest: Option<usize>) {
        self.change(|state| state.held_from = shortest);
    }

    /// How many directions a hold is stopping now.
    pub fn held(&self) -> usize {
        let state = self.state.lock().unwrap();
        if state.is_cut { 0 } else { state.held }
    }

    /// Returns true if a hold has ever stopped a direction.
    pub fn has_held_data(&self) -> bool {
        self.state.lock().unwrap().has_held_data
    }

    /// While `holds` is true, neither party learns that the other's socket has ended.
    pub fn hold_close(&self, holds: bool) {
        self.change(|state| state.holds_close = holds);
    }

    /// Closes the socket of one party. The other party then sees its own close.
    pub fn close(&self, party: Party) {
        _ = self.socket(party).shutdown(Shutdown::Both);
    }

    /// Closes both sockets, and loses the bytes that wait in the relay.
    pub fn cut(&self) {
        self.change(|state| state.is_cut = true);
        self.close(Party::Client);
        self.close(Party::Server);
    }

    /// Returns true after [`Self::cut`].
    pub fn is_cut(&self) -> bool {
        self.state.lock().unwrap().is_cut
    }

    /// Resets the socket of one party. The other party then sees its own close.
    pub fn reset(&self, party: Party) {
        // Some kernels do not disconnect a socket on which a thread waits.
        if rustix::net::connect_unspec(self.socket(party)).is_err() {
            self.close(party);
        }
    }

    /// Loses every packet of both parties, until [`Self::deliver_packets`] is called.
    #[cfg(feature = "transport")]
    pub fn lose_packets(&self) {
        [&self.link.client, &self.server].into_iter().for_each(super::lose_packets);
    }

    #[cfg(feature = "transport")]
    pub fn deliver_packets(&self) {
        // A party may have given up, and its reset is lost. The other party's heartbeats end at the relay, so only these probes find that.
        let second = Duration::from_secs(1);
        let probes = socket2::TcpKeepalive::new().with_time(second).with_interval(second).with_retries(100);
        for socket in [&self.link.client, &self.server] {
            if super::deliver_packets(socket) {
                _ = socket.set_tcp_keepalive(&probes);
            }
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().unwrap());
        self.changed.notify_all();
    }

    fn socket(&self, party: Party) -> &Socket {
        if party == Party::Client { &self.link.client } else { &self.server }
    }

    /// Passes on what `sender` sends, and then its end.
    pub(super) fn copy(&self, sender: Party, filter: impl Fn(&mut Vec<u8>)) {
        self.read_all(sender, |bytes| {
            let mut bytes = bytes.to_vec();
            filter(&mut bytes);
            self.write(sender.other(), &bytes);
        });
        self.end(sender.other());
    }

    /// Gives each read to `take` as soon as no hold stops it. Returns when `sender` has ended, or the connection is cut.
    pub(super) fn read_all(&self, sender: Party, mut take: impl FnMut(&[u8])) {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = self.socket(sender).read(&mut buffer) {
            let mut state = self.state.lock().unwrap();
            if state.holds(len) {
                state.has_held_data = true;
                state.held += 1;
                state = self.changed.wait_while(state, |state| state.holds(len)).unwrap();
                state.held -= 1;
            }
            if state.is_cut {
                return;
            }

            drop(state);
            take(&buffer[..len]);
        }
    }

    pub(super) fn write(&self, receiver: Party, bytes: &[u8]) {
        // If this fails, the other direction passes the end on, behind what it has read.
        _ = self.socket(receiver).write_all(bytes);
    }

    /// Tells `receiver` that no more bytes come, as soon as [`Self::hold_close`] allows it.
    pub(super) fn end(&self, receiver: Party) {
        drop(self.changed.wait_while(self.state.lock().unwrap(), |state| state.holds_close && !state.is_cut));
        _ = self.socket(receiver).shutdown(Shutdown::Write);
    }
}
