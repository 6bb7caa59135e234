//! The environment of a case: a transport, its settings, its dispatchers, and the counters that must be zero at the
//! end.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ucrpc::raw::client::ChannelBuilder;
use ucrpc::raw::server::ServerBuilder;
use ucrpc::transport::{
    Address, ClusterKey, ConnectionConfig, Dispatcher, DispatcherConfig, Keepalive, Lanes, ListenConfig,
};
use ucrpc::{Channel, Server};

use crate::wait::{comes_to_rest, finish};

pub type Case = (&'static str, fn(&Bed));

/// Selects the backends over which a group of cases runs.
pub type RunsOver = fn(&Backend) -> bool;

/// A table of cases. Each has the name of its function.
macro_rules! cases {
    ($($case:ident),* $(,)?) => { &[$((stringify!($case), $case)),*] };
}

pub(crate) use cases;

/// A transport under test.
#[derive(Clone, Copy)]
pub struct Backend {
    pub name: &'static str,
    pub environment: &'static [(&'static str, &'static str)],
    address: &'static str,
    /// What connections must report as their transport at the end.
    pub transport: &'static str,
}

const NO_UCX: &[(&str, &str)] = &[("UCRPC_UCX_LIBRARY", "none")];

/// All transports that need no special hardware. `native` is ucrpc's own frame format over TCP. `auto-shm`
/// and `auto-ucx` begin like that, and change to something faster while the case runs.
pub const BACKENDS: &[Backend] = &[
    Backend { name: "mem", environment: NO_UCX, address: "mem://", transport: "mem" },
    Backend { name: "tcp", environment: NO_UCX, address: "tcp://127.0.0.1:0", transport: "tcp" },
    Backend { name: "native", environment: NO_UCX, address: "auto://127.0.0.1:0", transport: "tcp" },
    Backend { name: "auto-shm", environment: NO_UCX, address: "auto://127.0.0.1:0", transport: "shared memory" },
    Backend { name: "auto-ucx", environment: &[("UCX_TLS", "tcp")], address: "auto://127.0.0.1:0", transport: "ucx" },
    Backend { name: "unix", environment: NO_UCX, address: "unix://", transport: "unix" },
    Backend { name: "shm", environment: NO_UCX, address: "shm://", transport: "shared memory" },
    Backend { name: "ucx-tcp", environment: &[("UCX_TLS", "tcp")], address: "ucx://127.0.0.1:0", transport: "ucx" },
    Backend { name: "ucx-posix", environment: &[("UCX_TLS", "posix")], address: "ucx://127.0.0.1:0", transport: "ucx" },
];

/// UCX over verbs. These run in a guest of `cargo xtask rdma-vm`, where a missing device is a failure.
pub const RDMA_BACKENDS: &[Backend] = &[
    Backend {
        name: "ucx-rc",
        environment: &[("UCX_TLS", "rc"), ("UCX_NET_DEVICES", "rxe0:1")],
        address: "ucx://127.0.0.1:0",
        transport: "ucx",
    },
    Backend {
        name: "ucx-ud",
        environment: &[("UCX_TLS", "ud_verbs"), ("UCX_NET_DEVICES", "rxe0:1")],
        address: "ucx://127.0.0.1:0",
        transport: "ucx",
    },
];

/// The transports of this run. `UCRPC_TEST_RDMA` selects verbs.
pub fn backends() -> &'static [Backend] {
    if std::env::var_os("UCRPC_TEST_RDMA").is_some() { RDMA_BACKENDS } else { BACKENDS }
}

impl Backend {
    /// All that calls may report as their transport.
    pub fn transports(&self) -> Vec<&'static str> {
        if self.name.starts_with("auto") { vec!["tcp", self.transport] } else { vec![self.transport] }
    }
}

/// A server's and a client's dispatcher.
pub struct Bed {
    pub backend: &'static Backend,
    pub server: Dispatcher,
    pub client: Dispatcher,
    /// For further dispatchers.
    pub config: DispatcherConfig,
    next: AtomicU32,
}

impl Bed {
    pub fn new(backend: &'static Backend) -> Self {
        let mut usual = DispatcherConfig::default().shared_memory(!["native", "auto-ucx"].contains(&backend.name));
        if std::env::var_os("UCRPC_TEST_RDMA").is_some() {
            // In a guest, a virtual CPU that does not run delays the interrupt for a completion.
            usual = usual.detector(Duration::from_millis(400));
        }
        if backend.name == "auto-ucx" {
            // There is no RDMA device, so `auto://` uses UCX's other transports.
            usual = usual.lanes(Lanes::All).key(ClusterKey::new([7; 32]));
        }
        let config = |name: &str| usual.clone().name(name.to_owned());
        let server = Dispatcher::spawn(config("server")).expect("server dispatcher");
        let client = Dispatcher::spawn(config("client")).expect("client dispatcher");
        Self { backend, server, client, config: usual, next: AtomicU32::new(0) }
    }

    /// A new address to listen on.
    pub fn address(&self) -> Address {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let text = match self.backend.address {
            "unix://" => format!("unix:///tmp/ucrpc-rpc-{}-{number}.sock", std::process::id()),
            "shm://" => format!("shm:///tmp/ucrpc-rpc-{}-{number}.sock", std::process::id()),
            "mem://" => format!("mem://rpc-{number}"),
            other => other.to_owned(),
        };
        text.parse().expect("address")
    }

    /// An address on which several servers can listen one after the other.
    pub fn fixed_address(&self) -> Address {
        let address = self.address();
        let Some(_) = address.host_port() else { return address };
        // Only this process uses this host, and Linux gives ports below 32768 to nobody who asks for any port.
        let host = format!("127.77.{}.{}", std::process::id() / 250 % 250 + 1, std::process::id() % 250 + 1);
        let ports = std::iter::repeat_with(|| 20_000 + self.next.fetch_add(1, Ordering::Relaxed) as u16);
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

    pub fn channel_to(&self, address: &Address) -> ChannelBuilder {
        // This is generous, because other tests share the machine.
        let channel = Channel::builder(address).on(&self.client).timeout(Duration::from_secs(30));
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

    /// Checks that nothing is left and no wake-up was lost.
    pub fn finish(self) {
        let both = [&self.server, &self.client];
        both.iter().for_each(|dispatcher| comes_to_rest(dispatcher, 0));
        both.into_iter().for_each(finish);
    }
}

/// Sets longer deadlines in an emulated guest, where connecting takes ten times as long. Elsewhere the defaults are
/// tested.
fn patient() -> Option<ConnectionConfig> {
    std::env::var_os("UCRPC_TEST_RDMA")?;
    Some(
        ConnectionConfig::default()
            .connect_timeout(Duration::from_secs(40))
            .prove_timeout(Duration::from_secs(30))
            .keepalive(Keepalive { deadline: Duration::from_secs(20), ..Keepalive::default() }),
    )
}
