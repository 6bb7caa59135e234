//! The two halves of a stream, as in tokio's module of this name. Each may be used in a task of its own.

use std::{
    fmt,
    io::{self, IoSlice, IoSliceMut},
    net::SocketAddr,
    ops::Deref,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};

use crate::TcpStream;

/// The receiving half that [`TcpStream::into_split`] returns.
#[derive(Debug)]
pub struct OwnedReadHalf {
    pub(crate) stream: TcpStream,
}

/// The sending half that [`TcpStream::into_split`] returns. Dropping it ends the stream for the peer.
#[derive(Debug)]
pub struct OwnedWriteHalf {
    pub(crate) stream: TcpStream,
    pub(crate) ends_stream: bool,
}

/// The receiving half that [`TcpStream::split`] borrows.
#[derive(Debug)]
pub struct ReadHalf<'a>(pub(crate) &'a mut OwnedReadHalf);

/// The sending half that [`TcpStream::split`] borrows.
#[derive(Debug)]
pub struct WriteHalf<'a>(pub(crate) &'a mut OwnedWriteHalf);

/// The halves belong to different streams.
#[derive(Debug)]
pub struct ReuniteError(pub OwnedReadHalf, pub OwnedWriteHalf);

/// Methods that call the stream's method of the same name.
macro_rules! of_stream {
    (async $($name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc = concat!("As [`TcpStream::", stringify!($name), "`].\n\n# Errors\nThe same.")]
        pub async fn $name(&self, $($arg: $type),*) -> $result {
            self.stream.$name($($arg),*).await
        }
    )*};
    ($($name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {$(
        #[doc = concat!("As [`TcpStream::", stringify!($name), "`].\n\n# Errors\nThe same.")]
        pub fn $name(&self, $($arg: $type),*) -> $result {
            self.stream.$name($($arg),*)
        }
    )*};
}

impl OwnedReadHalf {
    /// Puts the halves together again.
    ///
    /// # Errors
    /// If they belong to different streams.
    pub fn reunite(self, other: OwnedWriteHalf) -> Result<TcpStream, ReuniteError> {
        if !self.stream.is(&other.stream) {
            return Err(ReuniteError(self, other));
        }
        other.forget();
        Ok(self.stream)
    }

    of_stream! { async
        ready(interest: Interest) -> io::Result<Ready>;
        readable() -> io::Result<()>;
        peek(buf: &mut [u8]) -> io::Result<usize>;
    }

    of_stream! {
        try_read(buf: &mut [u8]) -> io::Result<usize>;
        try_read_vectored(bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize>;
        try_read_buf(buf: &mut impl BufMut) -> io::Result<usize>;
        poll_peek(cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<usize>>;
        peer_addr() -> io::Result<SocketAddr>;
        local_addr() -> io::Result<SocketAddr>;
    }
}

impl OwnedWriteHalf {
    /// Puts the halves together again.
    ///
    /// # Errors
    /// If they belong to different streams.
    pub fn reunite(self, other: OwnedReadHalf) -> Result<TcpStream, ReuniteError> {
        other.reunite(self)
    }

    /// Drops this half without ending the stream for the peer.
    pub fn forget(mut self) {
        self.ends_stream = false;
    }

    of_stream! { async
        ready(interest: Interest) -> io::Result<Ready>;
        writable() -> io::Result<()>;
    }

    of_stream! {
        try_write(buf: &[u8]) -> io::Result<usize>;
        try_write_vectored(bufs: &[IoSlice<'_>]) -> io::Result<usize>;
        peer_addr() -> io::Result<SocketAddr>;
        local_addr() -> io::Result<SocketAddr>;
    }
}

impl Drop for OwnedWriteHalf {
    fn drop(&mut self) {
        if self.ends_stream {
            self.stream.drop_writer();
        }
    }
}

/// The traits of a pair of halves, whose stream is in this field.
macro_rules! halves {
    ($reader:ty, $writer:ty, $($field:tt)*) => {
        impl AsRef<TcpStream> for $reader {
            fn as_ref(&self) -> &TcpStream {
                &self.$($field)*
            }
        }

        impl AsRef<TcpStream> for $writer {
            fn as_ref(&self) -> &TcpStream {
                &self.$($field)*
            }
        }

        impl AsyncRead for $reader {
            fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
                Pin::new(&mut self.$($field)*).poll_read(cx, buf)
            }
        }

        impl AsyncWrite for $writer {
            fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.$($field)*).poll_write(cx, buf)
            }

            fn poll_write_vectored(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                bufs: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.$($field)*).poll_write_vectored(cx, bufs)
            }

            fn is_write_vectored(&self) -> bool {
                true
            }

            fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                Pin::new(&mut self.$($field)*).poll_flush(cx)
            }

            fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                Pin::new(&mut self.$($field)*).poll_shutdown(cx)
            }
        }
    };
}

halves!(OwnedReadHalf, OwnedWriteHalf, stream);
halves!(ReadHalf<'_>, WriteHalf<'_>, 0.stream);

/// The methods that take `&self`.
impl Deref for ReadHalf<'_> {
    type Target = OwnedReadHalf;

    fn deref(&self) -> &OwnedReadHalf {
        self.0
    }
}

/// The methods that take `&self`.
impl Deref for WriteHalf<'_> {
    type Target = OwnedWriteHalf;

    fn deref(&self) -> &OwnedWriteHalf {
        self.0
    }
}

impl fmt::Display for ReuniteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the halves belong to different streams")
    }
}

impl std::error::Error for ReuniteError {}
