//! A relay between clients and a server, over TCP or Unix sockets. A test decides what happens to each connection.

mod latency;
mod pair;

use std::{
    fmt::Display,
    io::{Read, Write},
    net::{Shutdown, SocketAddr, ToSocketAddrs},
    path::Path,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use rustix::net::{RecvFlags, recv};
use socket2::{SockAddr, Socket, Type};

use self::latency::Delayed;
pub use self::pair::{Pair, Party};

const BACKLOG: i32 = 1024;

/// Accepts connections until it is closed or dropped. Those that are open then go on.
pub struct Relay {
    address: String,
    shared: Arc<Shared>,
}

struct Shared {
    listener: Socket,
    server: SockAddr,
    open: AtomicU64,
    cuts: AtomicU64,
    is_closed: AtomicBool,
    pairs: Mutex<Vec<Weak<Pair>>>,
    delayed: Delayed,
}

impl Shared {
    /// Waits for the next client. Returns `None` when the relay is closed.
    fn accept(&self) -> Option<Socket> {
        while !self.is_closed.load(SeqCst) {
            match self.listener.accept() {
                Ok((client, _)) => return Some(client),
                // Some tests run out of descriptors on purpose.
                Err(_) => thread::sleep(Duration::from_millis(1)),
            }
        }
        None
    }
}

impl Relay {
    /// Calls `serve` for each client, on a thread of its own. `server` is `HOST:PORT`, with or without a scheme, or `unix://PATH`.
    pub fn start(server: impl Display, serve: impl Fn(Link) + Send + Sync + 'static) -> Self {
        let server = server.to_string();
        let (scheme, place) = server.split_at(server.find("://").map_or(0, |at| at + "://".len()));
        let (own, server) = if scheme == "unix://" {
            (SockAddr::unix(Path::new(place).with_extension("relay")).unwrap(), SockAddr::unix(place).unwrap())
        } else {
            let server = place.to_socket_addrs().unwrap().next().expect("the server has an address");
            (SocketAddr::from(([127, 0, 0, 1], 0)).into(), server.into())
        };

        let listener = Socket::new(own.domain(), Type::STREAM, None).unwrap();
        listener.bind(&own).unwrap();
        listener.listen(BACKLOG).unwrap();
        let address = match own.as_pathname() {
            Some(path) => format!("{scheme}{}", path.display()),
            None => format!("{scheme}{}", listener.local_addr().unwrap().as_socket().unwrap()),
        };

        let shared = Arc::new(Shared {
            listener,
            server,
            open: 0.into(),
            cuts: 0.into(),
            is_closed: false.into(),
            pairs: Mutex::default(),
            delayed: Delayed::default(),
        });
        let (relay, serve) = (shared.clone(), Arc::new(serve));
        thread::spawn(move || {
            for number in 0.. {
                let Some(client) = relay.accept() else { return };
                relay.open.fetch_add(1, SeqCst);
                let link = Link { number, client, relay: relay.clone() };
                let serve = serve.clone();
                thread::spawn(move || serve(link));
            }
        });
        Self { address, shared }
    }

    /// Cuts each connection after as many bytes as `budgets` returns for its number: from the client, or from the server.
    pub fn cutting(server: impl Display, budgets: impl Fn(usize) -> [u64; 2] + Send + Sync + 'static) -> Self {
        Self::start(server, move |link| {
            let [up, down] = budgets(link.number).map(cut_after);
            link.forward_through(up, down);
        })
    }

    /// Forwards each connection as a [`Pair`], which the test gets from [`Self::pairs`].
    pub fn transparent(server: impl Display) -> Self {
        Self::start(server, |link| {
            if let Some(pair) = link.into_pair() {
                pair.forward(|_| Duration::ZERO);
            }
        })
    }

    /// The address for clients, in the same form as the server's.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The port for clients of a TCP server.
    pub fn port(&self) -> u16 {
        self.address.rsplit(':').next().unwrap().parse().expect("the relay listens on TCP")
    }

    /// Refuses new connections. Those that are open go on.
    pub fn close(&self) {
        self.shared.is_closed.store(true, SeqCst);
        // This makes `accept` fail.
        let _ = self.shared.listener.shutdown(Shutdown::Both);
    }

    /// The open connections that [`Link::into_pair`] has connected, oldest first.
    pub fn pairs(&self) -> Vec<Arc<Pair>> {
        self.shared.pairs.lock().unwrap().iter().filter_map(Weak::upgrade).collect()
    }

    /// Lets it run until the process ends, and returns its address.
    pub fn detach(self) -> String {
        let address = self.address.clone();
        std::mem::forget(self);
        address
    }

    /// How many connections are open.
    pub fn open(&self) -> u64 {
        self.shared.open.load(SeqCst)
    }

    /// How many connections it has cut while both sides still used them.
    pub fn cuts(&self) -> u64 {
        self.shared.cuts.load(SeqCst)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.close();
        if let Some(path) = self.address.strip_prefix("unix://") {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Makes the kernel drop every packet for a TCP socket, without acknowledging it, until [`deliver_packets`] is called.
#[cfg(feature = "transport")]
pub fn lose_packets(socket: &impl std::os::fd::AsFd) {
    ucrpc_transport::__private::os::set_min_ttl(socket, u8::MAX).unwrap();
}

/// Undoes [`lose_packets`]. Returns true if the socket was losing them.
#[cfg(feature = "transport")]
pub fn deliver_packets(socket: &impl std::os::fd::AsFd) -> bool {
    ucrpc_transport::__private::os::set_min_ttl(socket, 0).is_ok_and(|before| before > 0)
}

/// What happens to the bytes of one read.
#[derive(Debug, Clone, Copy)]
pub enum Pass {
    All,
    /// So many go on, and then the connection ends on both sides.
    ThenCut(usize),
}

fn cut_after(mut budget: u64) -> impl FnMut(&[u8]) -> Pass + Send {
    move |bytes| {
        if budget <= bytes.len() as u64 {
            return Pass::ThenCut(budget as usize);
        }
        budget -= bytes.len() as u64;
        Pass::All
    }
}

/// A client's connection to a relay. Dropping it closes the connection.
pub struct Link {
    /// The relay counts its connections from zero.
    pub number: usize,
    pub client: Socket,
    relay: Arc<Shared>,
}

impl Link {
    /// Waits for the four bytes that tell the client's protocol, and leaves them unread. Returns `None` if it sends fewer.
    pub fn magic(&self) -> Option<[u8; 4]> {
        let mut magic = [0; 4];
        let (len, _) = recv(&self.client, &mut magic[..], RecvFlags::PEEK | RecvFlags::WAITALL).ok()?;
        (len == magic.len()).then_some(magic)
    }

    /// Copies in both directions until one of them ends. If the server is down, the client's connection closes.
    pub fn forward(self) {
        self.forward_through(|_| Pass::All, |_| Pass::All);
    }

    /// Like [`Self::forward`], but `up` first gets the client's bytes, and `down` the server's. They may block to hold them back.
    pub fn forward_through(self, up: impl FnMut(&[u8]) -> Pass + Send, down: impl FnMut(&[u8]) -> Pass + Send) {
        let server = Socket::new(self.relay.server.domain(), Type::STREAM, None).unwrap();
        if server.connect(&self.relay.server).is_err() {
            return;
        }

        thread::scope(|scope| {
            scope.spawn(|| self.copy(&server, &self.client, down));
            self.copy(&self.client, &server, up);
        });
    }

    fn copy(&self, mut from: &Socket, mut to: &Socket, mut filter: impl FnMut(&[u8]) -> Pass) {
        // A Unix socket has no such option.
        let _ = to.set_tcp_nodelay(true);

        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            if let Pass::ThenCut(last) = filter(&buffer[..len]) {
                if to.write_all(&buffer[..last]).is_ok() {
                    self.relay.cuts.fetch_add(1, SeqCst);
                }
                break;
            }
            if to.write_all(&buffer[..len]).is_err() {
                break;
            }
        }

        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.relay.open.fetch_sub(1, SeqCst);
    }
}
