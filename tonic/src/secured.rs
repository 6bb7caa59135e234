//! Carries HTTP between tonic and a connection that has ucrpc's TLS. These bytes pass through a dispatcher.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use ucrpc_transport::framing::{Cut, Detect, Framer};
use ucrpc_transport::{ByteReader, ByteWriter, Connection, ConnectionInfo};

/// Takes any client that no other framer has recognised, and passes its bytes on as they come.
pub(crate) struct Http;

impl Framer for Http {
    fn name(&self) -> &'static str {
        "h2"
    }

    fn alpn(&self) -> Option<&'static str> {
        Some("h2")
    }

    fn detect(&self, first: &[u8]) -> Detect {
        match first.first_chunk() {
            None => Detect::NeedMore,
            Some(b"PRPC" | b"STRM") => Detect::No,
            Some(_) => Detect::Yes,
        }
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        if bytes.is_empty() { Cut::NeedMore(1) } else { Cut::Frame { head: bytes.len().min(64 << 10), body: 0 } }
    }

    fn window(&self) -> u64 {
        1 << 20
    }
}

/// A connection with the framer [`Http`], as a socket.
pub(crate) struct Secured {
    reader: ByteReader,
    writer: ByteWriter,
    _alive: oneshot::Sender<()>,
}

impl Secured {
    /// Also returns a future that is ready when the socket has been dropped.
    pub(crate) fn new(connection: Connection) -> (Self, oneshot::Receiver<()>) {
        let (reader, writer) = connection.into_bytes();
        let (alive, dropped) = oneshot::channel();
        (Self { reader, writer, _alive: alive }, dropped)
    }

    pub(crate) fn info(&self) -> Option<&ConnectionInfo> {
        self.reader.connection().info()
    }
}

impl AsyncRead for Secured {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let bytes = ready!(self.reader.poll_fill(cx))?;
        let count = bytes.len().min(to.remaining());
        to.put_slice(&bytes[..count]);
        self.reader.consume(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Secured {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer.poll_write(cx, slices).map_err(Into::into)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// hyper drops the socket next, which closes the connection after all that was written.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
