//! A connection as a stream of bytes, with the behaviour that users of a TCP socket expect.
//!
//! Each write becomes a frame, but small ones that have to wait share frames. An empty frame ends its sender's direction,
//! so either side may stop sending and go on receiving.
//!
//! Sharing matters because a peer's window has a limited number of frames, and a program written for TCP may send
//! thousands of small requests before it reads a response.

use std::{
    io::IoSlice,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};

pub use crate::shared::connection::Socket;
use crate::{
    Body, Connection, Error, ErrorKind, Frame, Purpose, Receiver, RecvBuf, Result, SendError, Sender,
    error::ErrorKindExt,
    shared::{
        connection::Outgoing,
        pieces::{self, BODY, Pieces},
    },
};

/// The most bytes that one write takes.
const LARGEST: usize = 256 << 10;

/// Writes of at least this many bytes go into a buffer of the pool, which a device can read without registering it. Small
/// writes that share a frame stay below.
const POOLED: usize = 64 << 10;

impl Connection {
    /// Takes the socket of a byte stream that does not run over UCX, so that the program can use it directly. Returns
    /// `None` over UCX, with TLS, or if [`byte_stream`](crate::ConnectionConfig::byte_stream) is not set. Then use
    /// [`into_bytes`](Self::into_bytes).
    pub fn take_socket(&mut self) -> Option<Socket> {
        self.shared().take_socket()
    }

    /// Reads and writes the connection as a stream of bytes. The peer must do the same.
    ///
    /// ```
    /// use std::{future::poll_fn, io::IoSlice};
    /// use ucrpc_transport::{Address, ConnectionConfig, DispatcherConfig, ListenConfig, LocalDispatcher};
    ///
    /// let local = LocalDispatcher::new(DispatcherConfig::default())?;
    /// let dispatcher = local.handle();
    /// local.block_on(async {
    ///     let address: Address = "mem://doc-bytes".parse()?;
    ///     let mut listener = dispatcher.listen(&address, ListenConfig::default())?;
    ///     let client = dispatcher.connect(&address, ConnectionConfig::default()).await?;
    ///     let (_, mut writer) = client.into_bytes();
    ///     let (mut reader, _) = listener.accept().await?.into_bytes();
    ///     poll_fn(|cx| writer.poll_write(cx, &[IoSlice::new(b"hello, "), IoSlice::new(b"world")])).await?;
    ///     poll_fn(|cx| writer.poll_shutdown(cx)).await?;
    ///     assert_eq!(poll_fn(|cx| reader.poll_fill(cx).map_ok(<[u8]>::to_vec)).await?, b"hello, world");
    ///     reader.consume(12);
    ///     assert!(poll_fn(|cx| reader.poll_fill(cx).map_ok(<[u8]>::is_empty)).await?, "the end");
    ///     Ok::<(), ucrpc_transport::Error>(())
    /// })?;
    /// # Ok::<(), ucrpc_transport::Error>(())
    /// ```
    pub fn into_bytes(self) -> (ByteReader, ByteWriter) {
        let (sender, receiver) = self.split();
        sender.shared().pieces.get_or_init(Pieces::default);
        sender.shared().at_exit.get_or_init(|| Box::new(|| crate::shared::farewell::AtExit::Close));
        sender.shared().dispatcher.farewell.note_streams();
        let reader = ByteReader { receiver, chunk: Bytes::new(), ended: false };
        (reader, ByteWriter { sender, grows: false, ended: false, linger: None })
    }
}

/// The receiving half of a byte stream: see [`Connection::into_bytes`].
///
/// The peer may send until the connection's receive window is full, and then waits for this reader.
#[derive(Debug)]
pub struct ByteReader {
    receiver: Receiver,
    /// Bytes that have arrived and were not consumed.
    chunk: Bytes,
    ended: bool,
}

impl ByteReader {
    /// Polls for bytes that have arrived. Returns an empty slice at the end of the stream: the peer has shut down its
    /// writer or closed the connection.
    ///
    /// # Errors
    /// The connection's end, unless the peer closed it in an orderly way.
    pub fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<&[u8]>> {
        while self.chunk.is_empty() && !self.ended {
            match ready!(self.receiver.poll_recv(cx)) {
                Ok(frame) => {
                    self.ended = frame.is_empty();
                    self.chunk = joined(frame);
                }
                Err(error) if error.kind() == ErrorKind::PeerClosed => self.ended = true,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(&self.chunk))
    }

    /// Marks `count` bytes as read, so that they are not returned again.
    ///
    /// # Panics
    /// If [`poll_fill`](Self::poll_fill) returned fewer bytes.
    pub fn consume(&mut self, count: usize) {
        self.chunk.advance(count);
        if self.chunk.is_empty() {
            // It must not keep the memory of a large frame.
            self.chunk = Bytes::new();
        }
    }

    /// The connection, for its facts and counters.
    pub fn connection(&self) -> &Sender {
        self.receiver.sender()
    }
}

fn joined(frame: Frame) -> Bytes {
    let Frame { head, body } = frame;
    match body {
        Body::Empty => head,
        body if head.is_empty() => body.into_bytes().unwrap_or_default(),
        // Our writer never sends both.
        body => Body::Segments(vec![head, body.into_bytes().unwrap_or_default()]).into_bytes().unwrap_or_default(),
    }
}

/// The sending half of a byte stream: see [`Connection::into_bytes`].
///
/// Dropping it ends the stream for the peer, after everything that was written.
#[derive(Debug)]
pub struct ByteWriter {
    sender: Sender,
    /// Whether the last write went into a piece that later ones may join.
    grows: bool,
    ended: bool,
    linger: Option<Duration>,
}

impl ByteWriter {
    /// Writes as much of the slices as one frame takes, at most 256 KiB, and returns how much that was. If the send
    /// queue is full, it waits.
    ///
    /// What was written is sent at once: there is no need to flush.
    ///
    /// # Errors
    /// The connection's end, or [`ErrorKind::Closed`] after [`poll_shutdown`](Self::poll_shutdown).
    pub fn poll_write(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<Result<usize>> {
        if self.ended {
            return Poll::Ready(Err(Error::new(ErrorKind::Closed, "the writer was shut down")));
        }
        let shared = self.sender.shared();
        let pieces = shared.pieces.get_or_init(Pieces::default);
        let most = self.sender.info().map_or(LARGEST as u64, |info| info.max_message).min(LARGEST as u64) as usize;
        let len = slices.iter().map(|slice| slice.len()).sum::<usize>().min(most);
        if len == 0 {
            return Poll::Ready(Ok(0));
        }
        if len < BODY && self.grows && pieces.extend(slices, len, most.min(POOLED)) {
            return Poll::Ready(Ok(len));
        }
        loop {
            // Copy only when there is room.
            ready!(self.sender.poll_room(cx, len as u64))?;
            self.grows = len < BODY && !shared.queue.is_empty();
            let sent = if self.grows {
                let mut piece = Vec::with_capacity(len);
                pieces::append(&mut piece, slices, len);
                pieces.push(piece);
                let place = Outgoing { frame: Frame::default(), done: None };
                self.sender.enqueue(place, 0).inspect_err(|_| pieces.take_back())
            } else {
                self.sender.try_send(self.frame(slices, len))
            };
            match sent {
                Ok(()) => return Poll::Ready(Ok(len)),
                // Somebody else has used a clone of the sender.
                Err(SendError::Full(_)) => {}
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
    }

    fn frame(&self, slices: &[IoSlice<'_>], len: usize) -> Frame {
        let pool = self.sender.dispatcher();
        // With the quota used up, ordinary memory does as well. The send queue limits it.
        if let Some(mut buf) = (len >= POOLED).then(|| pool.pool().get(len, Purpose::Send).ok()).flatten() {
            let mut free = &mut buf[..];
            for slice in slices {
                let count = slice.len().min(free.len());
                let (taken, rest) = std::mem::take(&mut free).split_at_mut(count);
                taken.copy_from_slice(&slice[..count]);
                free = rest;
            }
            return Frame::new(Bytes::new(), RecvBuf::Pool(buf));
        }
        let mut bytes = Vec::with_capacity(len);
        pieces::append(&mut bytes, slices, len);
        pieces::frame(bytes)
    }

    /// Ends the stream for the peer, which may go on sending. Always ready, as for a socket: what was written is still sent,
    /// also if the dispatcher stops or the process exits.
    ///
    /// # Errors
    /// The connection's end, unless one side closed it in an orderly way.
    pub fn poll_shutdown(&mut self, _: &mut Context<'_>) -> Poll<Result<()>> {
        if std::mem::replace(&mut self.ended, true) {
            return Poll::Ready(Ok(()));
        }
        let sent = self.sender.send_last();
        Poll::Ready(sent.or_else(|error| if error.kind().is_orderly() { Ok(()) } else { Err(error) }))
    }

    /// Makes dropping the writer reset the connection: the peer gets an error instead of an orderly end, and what was not
    /// sent yet is lost.
    pub fn reset_on_drop(&mut self) {
        self.linger = Some(Duration::ZERO);
    }

    /// Limits how long the rest is still sent after the stream was dropped, instead of the connection's
    /// [`linger`](crate::ConnectionConfig::linger). Zero does the same as [`reset_on_drop`](Self::reset_on_drop).
    pub fn set_linger(&mut self, linger: Option<Duration>) {
        self.linger = linger;
    }

    /// What [`set_linger`](Self::set_linger) was given.
    pub fn linger(&self) -> Option<Duration> {
        self.linger
    }

    /// Drops the writer without ending the stream for the peer.
    pub fn forget(mut self) {
        self.ended = true;
    }

    /// Polls for room to write.
    ///
    /// # Errors
    /// The connection's end.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.sender.poll_room(cx, 1)
    }
}

impl Drop for ByteWriter {
    fn drop(&mut self) {
        match self.linger {
            Some(Duration::ZERO) => return self.sender.abort(),
            Some(linger) => drop(self.sender.shared().linger.set(linger)),
            None => {}
        }
        if !self.ended {
            // If the connection has ended, the peer knows.
            let _ = self.sender.send_last();
        }
    }
}
