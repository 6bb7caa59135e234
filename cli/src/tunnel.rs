//! `ucrpc tunnel`: carries the connections of programs that only know TCP.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use ucrpc::Address;
use ucrpc_net::{
    __private::{bind_with_key, connect_with_key},
    Keepalive, TcpListener, TcpStream, ToSocketAddrs,
};

use crate::{
    Done,
    exit::{Exit, Failure},
    fabric, measurement,
    out::{self, Progress},
};

pub(crate) const HELP: &str = "\
Run one tunnel next to each program. On the server's machine:
  ucrpc tunnel --listen auto://0.0.0.0:7000 --to tcp://127.0.0.1:6379
On the client's machine, which then connects to 127.0.0.1:6379:
  ucrpc tunnel --listen tcp://127.0.0.1:6379 --to auto://node7:7000

Between auto:// addresses, the bytes go over RDMA if both machines have it, else over TCP.
A tunnel that listens on auto:// admits only clients with its cluster key, which is in
~/.config/ucrpc/key or in the file that UCRPC_KEY_FILE names. The bytes are not encrypted.
Programs that use the crate ucrpc-net need a tunnel on the other side only.
If one side does not answer for 3 s, the tunnel resets the connection of the other.";

/// How much to read at once, bytes.
const PIECE: usize = 64 << 10;

/// Arguments of `tunnel`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Where to accept connections: tcp:// for any program, auto:// for another tunnel with the same cluster key
    #[arg(long, value_name = "ADDR", value_parser = address)]
    listen: Address,
    /// Where to connect them to: tcp:// for any program, auto:// for another tunnel
    #[arg(long, value_name = "ADDR", value_parser = address)]
    to: Address,
}

/// Neither scheme is a safe guess: `tcp://` admits everybody, and `auto://` sends a greeting that other programs take for data.
fn address(text: &str) -> Result<Address, String> {
    let address = measurement::address(text)?;
    if matches!(address, Address::Auto(_)) && !text.has_scheme() {
        return Err(format!("write tcp://{text} for any program, or auto://{text} for another tunnel"));
    }
    Ok(address)
}

/// What has passed through the tunnel.
#[derive(Default)]
struct Traffic {
    open: AtomicU64,
    total: AtomicU64,
    /// Bytes from those who connect, and to them.
    forth: AtomicU64,
    back: AtomicU64,
    /// What the latest connection runs over.
    over: Mutex<String>,
}

pub(crate) fn run(args: &Args) -> Done {
    for address in [&args.listen, &args.to] {
        address.to_addresses().map_err(|error| Failure::usage(error.to_string()))?;
    }
    let trusts_a_network = std::env::var_os("UCRPC_TRUST").is_some_and(|networks| !networks.is_empty());
    if !matches!(args.listen, Address::Tcp(_)) && !trusts_a_network {
        fabric::key()?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let (entrance, bound) = Entrance::open(&args.listen)
            .await
            .map_err(|error| Failure::new(Exit::Unreachable, format!("cannot listen on {}: {error}", args.listen)))?;
        out::line(&format!("{}://{bound} -> {}", args.listen.scheme(), args.to))?;
        let traffic = Arc::new(Traffic::default());
        tokio::spawn(show(traffic.clone()));
        loop {
            let here = entrance.accept().await?;
            let (to, traffic) = (args.to.clone(), traffic.clone());
            tokio::spawn(async move {
                traffic.open.fetch_add(1, Relaxed);
                traffic.total.fetch_add(1, Relaxed);
                carry(here, &to, &traffic).await;
                traffic.open.fetch_sub(1, Relaxed);
            });
        }
    })
}

/// Where connections come in.
enum Entrance {
    /// For any program, which may also wait for the server to speak first.
    Plain(tokio::net::TcpListener),
    /// For holders of the cluster key. The service behind the tunnel may trust its clients because they come from its own host.
    Tunnels(TcpListener),
}

impl Entrance {
    async fn open(address: &Address) -> io::Result<(Self, SocketAddr)> {
        if let Address::Tcp(at) = address {
            let listener = tokio::net::TcpListener::bind((at.host.as_str(), at.port)).await?;
            let bound = listener.local_addr()?;
            return Ok((Self::Plain(listener), bound));
        }
        let listener = bind_with_key(address).await?;
        let bound = listener.local_addr()?;
        Ok((Self::Tunnels(listener), bound))
    }

    async fn accept(&self) -> io::Result<TcpStream> {
        match self {
            Self::Plain(listener) => loop {
                // Errors concern one connection, or will pass: the process may be out of descriptors.
                match listener.accept().await.and_then(|(socket, _)| TcpStream::from_std(socket.into_std()?)) {
                    Ok(stream) => {
                        let _ = stream.set_nodelay(true);
                        return Ok(stream);
                    }
                    Err(error) => {
                        crate::out::note(format_args!("ucrpc: cannot accept a connection: {error}"));
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            },
            Self::Tunnels(listener) => Ok(listener.accept().await?.0),
        }
    }
}

/// Connects a connection to the other end, and carries bytes until both directions have ended.
async fn carry(mut here: TcpStream, to: &Address, traffic: &Traffic) {
    let is_plain = matches!(to, Address::Tcp(_));
    let connected = if is_plain { TcpStream::connect(to).await } else { connect_with_key(to).await };
    let mut there = match connected {
        Ok(there) => there,
        Err(error) => {
            crate::out::note(format_args!("ucrpc: cannot connect to {to}: {error}"));
            let _ = here.set_zero_linger();
            return;
        }
    };
    for stream in [&here, &there] {
        // The programs' own keepalive only reaches the tunnel.
        let _ = stream.set_keepalive(Some(Keepalive::default()));
    }
    // The side that leads to another tunnel is the one that was negotiated.
    traffic.note(if is_plain { &here } else { &there });
    let result = {
        let ((mut from_here, mut to_here), (mut from_there, mut to_there)) = (here.split(), there.split());
        tokio::try_join!(
            pump(&mut from_here, &mut to_there, &traffic.forth),
            pump(&mut from_there, &mut to_here, &traffic.back)
        )
    };
    if result.is_err() {
        // One program is gone. The other must not take what it got for everything.
        let _ = here.set_zero_linger();
        let _ = there.set_zero_linger();
    }
}

/// Carries one direction, and then its end.
async fn pump(
    from: &mut (impl AsyncReadExt + Unpin),
    to: &mut (impl AsyncWriteExt + Unpin),
    count: &AtomicU64,
) -> io::Result<()> {
    let mut piece = vec![0; PIECE];
    loop {
        let len = from.read(&mut piece).await?;
        if len == 0 {
            return to.shutdown().await;
        }
        to.write_all(&piece[..len]).await?;
        count.fetch_add(len as u64, Relaxed);
    }
}

impl Traffic {
    /// Says what a connection runs over, if that is news.
    fn note(&self, stream: &TcpStream) {
        let Some(info) = stream.info() else { return };
        let over = match &info.fallback_reason {
            Some(reason) => format!("{} ({reason})", info.transport),
            None => info.transport.to_string(),
        };
        let mut known = self.over.lock().unwrap_or_else(|e| e.into_inner());
        if *known != over {
            crate::out::note(format_args!("connections run over {over}"));
            *known = over;
        }
    }
}

/// Shows the traffic on a terminal, once a second.
async fn show(traffic: Arc<Traffic>) {
    let line = Progress::forever("no connection yet");
    let (mut forth, mut back) = (0, 0);
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = (traffic.forth.load(Relaxed), traffic.back.load(Relaxed));
        let rate = |bytes: u64| format!("{:.1} MB/s", bytes as f64 / 1e6);
        line.say(format!(
            "{} open, {} in all; {} there, {} back",
            traffic.open.load(Relaxed),
            traffic.total.load(Relaxed),
            rate(now.0 - forth),
            rate(now.1 - back),
        ));
        (forth, back) = now;
    }
}
