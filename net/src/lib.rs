//! tokio's [`TcpListener`] and [`TcpStream`] over RDMA. Where there is none, they are TCP sockets.
//!
//! `use tokio::net::{TcpListener, TcpStream}` becomes `use ucrpc_net::{TcpListener, TcpStream}`, and clients put `auto://`
//! before the addresses of servers that have done the same. Methods and traits are tokio's, and there is a [`TcpSocket`], too.
//!
//! ```
//! use tokio::io::{AsyncReadExt, AsyncWriteExt};
//! use ucrpc_net::{TcpListener, TcpStream};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> std::io::Result<()> {
//! let listener = TcpListener::bind("127.0.0.1:0").await?;
//! let address = listener.local_addr()?;
//! let server = tokio::spawn(async move {
//!     let (mut stream, _) = listener.accept().await?;
//!     let (mut reader, mut writer) = stream.split();
//!     tokio::io::copy(&mut reader, &mut writer).await
//! });
//! let mut stream = TcpStream::connect(format!("auto://{address}")).await?;
//! stream.write_all(b"hello").await?;
//! stream.shutdown().await?;
//! let mut answer = String::new();
//! stream.read_to_string(&mut answer).await?;
//! assert_eq!(answer, "hello");
//! # server.await??;
//! # Ok(())
//! # }
//! ```
//!
//! # Who can talk to whom
//!
//! | client | server | over |
//! |---|---|---|
//! | `ucrpc-net`, to `auto://host:port` | `ucrpc-net` | RDMA if both machines have it and a common cluster key, else TCP |
//! | any program | `ucrpc-net` | TCP |
//! | `ucrpc-net`, to `host:port` | any program | TCP |
//!
//! With `auto://`, a client greets the server to agree on the transport. `UCRPC_TRANSPORT=auto` does that for all addresses without
//! a scheme, so set it only if all servers of the process use this crate. Any other server takes the greeting for data, and then gets
//! a second connection without it. If it says nothing at all, that takes 2 s, and the next minute's connections know.
//! [`TcpStream::info`] says what a stream runs over, and why not over RDMA.
//!
//! # Differences from tokio
//!
//! - If a server speaks first, a client without `auto://` waits a second for its first bytes: until then it could still
//!   send a greeting.
//! - Over RDMA, the process itself sends what was written, not the kernel. So when `main` returns or somebody calls `exit`,
//!   the process waits until the peers have everything. It gives up if they take nothing for 10 s. A process that is killed
//!   or aborts loses what it had not sent, and the peer's reads fail with `ConnectionReset`. `shutdown` does not wait for
//!   the peer, because two programs that shut down their sending side before they read would then deadlock.
//! - A peer that does not answer for about 30 s counts as dead, and reads and writes fail with `TimedOut`. An RDMA card gives up
//!   after about 7 s. [`TcpStream::set_keepalive`] changes that.
//! - Over RDMA, no descriptor carries the bytes. Socket options are accepted, but [`TcpStream::try_io`] and
//!   [`TcpStream::into_std`] fail with `Unsupported`.
//!
//! With feature `tonic`, the module `tonic` connects tonic's clients and servers.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod __private;
mod address;
mod dial;
mod listener;
mod socket;
mod stream;
pub mod tcp;
#[cfg(feature = "tonic")]
pub mod tonic;
mod wire;

use std::{io, time::Duration};

use ucrpc_transport::__private::{for_outages, outage};
use ucrpc_transport::{__private::Mutex, ConnectionConfig, DispatcherConfig, Dispatchers, Placement};

pub use self::{address::ToSocketAddrs, listener::TcpListener, socket::TcpSocket, stream::TcpStream};
pub use ucrpc_transport::{Address, ConnectionInfo, FallbackReason, Keepalive, Transport};

/// The threads that negotiate, and that drive connections over RDMA. They start with the first connection.
fn dispatchers() -> io::Result<Dispatchers> {
    static ALL: Mutex<Option<Dispatchers>> = Mutex::new(None);
    let mut all = ALL.lock();
    if let Some(running) = &*all {
        return Ok(running.clone());
    }
    let config = DispatcherConfig::default()
        .name("ucrpc-net")
        // On one host, the program gets the TCP socket itself, without another thread in between.
        .shared_memory(false);
    Ok(all.insert(Dispatchers::spawn(0, &config, Placement::RoundRobin)?).clone())
}

fn config() -> ConnectionConfig {
    // About as much as the kernel buffers for a TCP connection.
    const WINDOW: u64 = 4 << 20;
    for_outages(ConnectionConfig::default(), outage::PATIENCE)
        .byte_stream(true)
        .send_queue_bytes(WINDOW)
        .recv_window_bytes(WINDOW)
        // The kernel, too, goes on sending for minutes after a close.
        .linger(Duration::from_secs(120))
        // HTTP/2 writes 16 KiB at a time. Those pieces go out without asking the peer first.
        .rendezvous_from(64 << 10)
}
