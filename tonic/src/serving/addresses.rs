//! Keeps the addresses of live clients apart.
//!
//! A client that moves to shared memory closes its TCP socket, so the kernel may give its port to another. Keeping the socket would
//! double that client's descriptors. Instead, the later client appears with a port that no live one has.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::server::{Connected, TcpConnectInfo};
use ucrpc_transport::__private::Mutex;

/// Lower ports would say that the client is privileged.
const FIRST_PORT: u16 = 1024;

/// The addresses that a server has given out.
#[derive(Clone, Default)]
pub(super) struct Addresses(Arc<Mutex<Live>>);

#[derive(Default)]
struct Live {
    peers: BTreeSet<SocketAddr>,
    /// Where the search for a free port goes on.
    last_port: u16,
}

impl Addresses {
    pub(super) fn lease(&self, mut info: TcpConnectInfo) -> Lease {
        let here = info.local_addr.map(|local| local.ip());
        let is_near = |peer: &SocketAddr| peer.ip().to_canonical().is_loopback() || Some(peer.ip()) == here;
        let Some(mut peer) = info.remote_addr.filter(is_near) else { return Lease { info, from: None } };

        let mut live = self.0.lock();
        for _ in FIRST_PORT..=u16::MAX {
            if live.peers.insert(peer) {
                info.remote_addr = Some(peer);
                return Lease { info, from: Some(self.clone()) };
            }
            live.last_port = live.last_port.wrapping_add(1).max(FIRST_PORT);
            peer.set_port(live.last_port);
        }
        Lease { info, from: None }
    }
}

/// A connection's addresses. No other has the same until this is dropped.
pub(super) struct Lease {
    pub(super) info: TcpConnectInfo,
    from: Option<Addresses>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let (Some(addresses), Some(peer)) = (&self.from, &self.info.remote_addr) {
            addresses.0.lock().peers.remove(peer);
        }
    }
}

/// The socket of a gRPC client.
pub(super) struct Leased<Io> {
    pub(super) socket: Io,
    pub(super) lease: Lease,
}

impl Connected for Leased<TcpStream> {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.lease.info.clone()
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for Leased<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, to)
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for Leased<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
