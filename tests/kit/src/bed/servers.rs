//! Addresses, servers and channels on a test bed.

use std::sync::atomic::{AtomicU32, Ordering};

use ucrpc::transport::{Address, ConnectionConfig, Dispatcher, ListenConfig};
use ucrpc::{Channel, ChannelBuilder, Server, ServerBuilder};

use super::{Bed, with_long_deadlines};
use crate::{backends::in_guest, wait::CALL_TIMEOUT};

impl Bed {
    /// A new address to listen on.
    pub fn address(&self) -> Address {
        self.backend.address()
    }

    /// An address on which several servers can listen one after the other.
    pub fn fixed_address(&self) -> Address {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let address = self.address();
        let Some(_) = address.host_port() else { return address };
        // Only this process uses this host, and Linux gives ports below 32768 to nobody who asks for any port.
        let host = format!("127.77.{}.{}", std::process::id() / 250 % 250 + 1, std::process::id() % 250 + 1);
        let ports = std::iter::repeat_with(|| 20_000 + NEXT.fetch_add(1, Ordering::Relaxed) as u16);
        let port = ports.take(1000).find(|port| std::net::TcpListener::bind((host.as_str(), *port)).is_ok());
        let port = port.expect("a free port");
        format!("{}://{host}:{port}", address.scheme()).parse().expect("address")
    }

    /// The address of a listener that accepts connections and sends nothing.
    pub fn silent(&self) -> (Address, Box<dyn std::any::Any>) {
        let address = self.address();
        match &address {
            Address::Unix(path) | Address::Shm(path) => {
                let listener = std::os::unix::net::UnixListener::bind(path).expect("bind");
                (address, Box::new(listener))
            }
            other => {
                let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
                let at = listener.local_addr().expect("address");
                (other.with_socket_addr(at), Box::new(listener))
            }
        }
    }

    pub fn serve(&self, server: ServerBuilder) -> Server {
        self.serve_on(&self.server, server)
    }

    pub fn serve_on(&self, dispatcher: &Dispatcher, server: ServerBuilder) -> Server {
        let server = match patient() {
            Some(connection) => server.transport(ListenConfig::default().connection(connection)),
            None => server,
        };
        server.on(dispatcher).listen(self.address()).start().expect("start")
    }

    pub fn channel(&self, server: &Server) -> ChannelBuilder {
        self.channel_to(server.address())
    }

    /// A channel whose calls outlast a busy machine. A case that tests a timeout sets its own.
    pub fn channel_to(&self, address: &Address) -> ChannelBuilder {
        let channel = Channel::builder(address).on(&self.client).timeout(CALL_TIMEOUT);
        match patient() {
            Some(connection) => channel.transport(connection),
            None => channel,
        }
    }

    /// Checks that the channel has lost no connection.
    pub fn lost_none(&self, channel: &Channel) {
        let most = self.backend.transports().len() as u64;
        assert!((1..=most).contains(&channel.stats().connects), "{:?}", channel.stats());
    }
}

/// Sets longer deadlines in an emulated guest, where connecting takes ten times as long. Elsewhere the defaults are
/// tested.
fn patient() -> Option<ConnectionConfig> {
    in_guest().then(|| with_long_deadlines(ConnectionConfig::default()))
}
