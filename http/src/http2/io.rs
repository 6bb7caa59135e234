//! h2's input and output on a connection, for servers and clients.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use ucrpc_rpc::{Code, Origin, Status};
use ucrpc_transport::{Connection, Error, ErrorKind, Receiver, SendError, Sender, Sent};

use super::{
    FRAME,
    framer::{HEADER, hide_pongs},
};

/// After so many bytes, the writer waits until they have left. A peer that does not read makes the transport hold less
/// than twice that.
const BATCH: usize = 256 << 10;

/// A connection, as h2 reads and writes it.
pub(crate) struct Io {
    sender: Sender,
    receiver: Receiver,
    /// The head and the body of a frame, as far as they were not read.
    unread: [Bytes; 2],
    /// The transport's limit for a frame.
    most: usize,
    /// Bytes written since the last batch.
    written: usize,
    batch: Option<Sent>,
    hides_pongs: bool,
}

impl Io {
    pub(crate) fn new(connection: Connection) -> Self {
        let (sender, receiver) = connection.split();
        let most = sender.info().map_or(BATCH, |info| info.max_message.min(info.max_head.into()) as usize);
        Self { sender, receiver, unread: Default::default(), most, written: 0, batch: None, hides_pongs: false }
    }

    /// Keeps a server from sending its second GOAWAY, which h2 does when the client has answered a ping.
    ///
    /// grpcio may still begin a call after that answer. h2 0.4 ignores its HEADERS then, takes its WINDOW_UPDATE for an
    /// error, and ends the connection with all running calls. Without the second GOAWAY, only the late call is refused.
    pub(super) fn without_pongs(self) -> Self {
        Self { hides_pongs: true, ..self }
    }

    /// The longest frame to allow the peer. HTTP/2 has no limit below 16 KiB.
    pub(crate) fn max_frame(&self) -> u32 {
        self.most.saturating_sub(HEADER).clamp(16 << 10, FRAME as usize) as u32
    }
}

impl AsyncRead for Io {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.unread.iter().all(Bytes::is_empty) {
            let frame = match ready!(self.receiver.poll_recv(cx)) {
                Err(error) if error.kind() == ErrorKind::PeerClosed => return Poll::Ready(Ok(())),
                frame => frame?,
            };
            let body = frame.body.into_bytes().ok_or_else(|| io::Error::other("a planner left a body at the peer"))?;
            self.unread = [if self.hides_pongs { hide_pongs(frame.head) } else { frame.head }, body];
        }
        for part in &mut self.unread {
            buf.put_slice(&part.split_to(buf.remaining().min(part.len())));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(batch) = &mut self.batch {
            let sent = ready!(Pin::new(batch).poll(cx));
            (self.batch, self.written) = (None, 0);
            sent?;
        }
        let len = slices.iter().map(|slice| slice.len()).sum::<usize>().min(self.most).min(BATCH);
        let mut bytes = Vec::with_capacity(len);
        slices.iter().for_each(|slice| bytes.extend_from_slice(&slice[..slice.len().min(len - bytes.len())]));
        let mut frame = bytes.into();
        loop {
            let sent = match self.written + len {
                // h2 writes each message apart. They leave together at the end of the dispatcher's turn.
                ..BATCH => self.sender.send_deferred(frame),
                _ => self.sender.send_tracked(frame).map(|sent| self.batch = Some(sent)),
            };
            match sent {
                Ok(()) => break,
                Err(SendError::Full(back)) => frame = back,
                Err(error) => return Poll::Ready(Err(Error::from(error).into())),
            }
            ready!(self.sender.poll_ready(cx))?;
        }
        self.written += len;
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Dropping the connection closes it.
        Poll::Ready(Ok(()))
    }
}

/// The next bytes of a stream. The peer may then send as many again.
pub(crate) async fn next_piece(stream: &mut RecvStream) -> Result<Option<Bytes>, Status> {
    let Some(piece) = stream.data().await.transpose().map_err(broken)? else { return Ok(None) };
    stream.flow_control().release_capacity(piece.len()).map_err(broken)?;
    Ok(Some(piece))
}

/// Waits until the peer has room for more than what was sent so far.
pub(crate) async fn room(stream: &mut SendStream<Bytes>) -> Result<(), Status> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx)).await.unwrap_or(Err(Reason::CANCEL.into())).map_err(broken)?;
    }
    Ok(())
}

/// The status of a call whose stream or connection has failed.
pub(crate) fn broken(error: h2::Error) -> Status {
    let (code, origin) = match error.reason() {
        Some(Reason::REFUSED_STREAM) => (Code::ELOGOFF, Origin::Server),
        // h2 gives this only to streams that the server has not begun.
        Some(Reason::NO_ERROR) if error.is_go_away() && error.is_remote() => (Code::ELOGOFF, Origin::Server),
        Some(Reason::CANCEL) => (Code::ECANCELED, Origin::Connection),
        Some(Reason::ENHANCE_YOUR_CALM) => (Code::ELIMIT, Origin::Connection),
        _ if error.is_io() || error.is_go_away() => (Code::EFAILEDSOCKET, Origin::Connection),
        _ => (Code::EPROTO, Origin::Connection),
    };
    Status::new(code, format!("http/2: {error}")).with_origin(origin)
}
