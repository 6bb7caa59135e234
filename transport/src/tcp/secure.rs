//! A socket with a TLS session on it.

use std::{
    fmt,
    io::{self, IoSlice, IoSliceMut},
    net::Shutdown,
    os::fd::{AsFd, BorrowedFd},
    sync::{Arc, Mutex, MutexGuard},
};

use super::Stream;
use crate::tls::{Established, Session, Wire};

pub(crate) struct TlsStream {
    pub(super) socket: Stream,
    /// The dispatcher reads while other threads write.
    session: Mutex<Box<dyn Session>>,
    established: Arc<Established>,
}

// These are cold, so that a connection without TLS pays only for the branch.
impl TlsStream {
    fn session(&self) -> io::Result<MutexGuard<'_, Box<dyn Session>>> {
        self.session.lock().map_err(|_| io::Error::other("the TLS session has panicked"))
    }

    #[cold]
    #[inline(never)]
    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    #[cold]
    pub(super) fn read(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        self.session()?.read(&self.socket, bufs)
    }

    #[cold]
    pub(super) fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.session()?.write(&self.socket, slices)
    }

    #[cold]
    fn flush(&self) -> io::Result<bool> {
        self.session()?.flush(&self.socket)
    }

    #[cold]
    fn is_flushed(&self) -> bool {
        self.session().is_ok_and(|session| session.is_flushed())
    }

    pub(super) fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        let close = || self.session()?.close(&self.socket);
        match how {
            Shutdown::Read => self.socket.shutdown(how),
            Shutdown::Write => close(),
            Shutdown::Both => close().and(self.socket.shutdown(how)),
        }
    }
}

impl Stream {
    /// From now on, all bytes pass a session whose handshake is done.
    pub(crate) fn with_tls(self, session: Box<dyn Session>, established: Established) -> Self {
        let (session, established) = (Mutex::new(session), Arc::new(established));
        Self::Tls(Box::new(TlsStream { socket: self, session, established }))
    }

    pub(crate) fn tls(&self) -> Option<&Arc<Established>> {
        if let Self::Tls(tls) = self { Some(&tls.established) } else { None }
    }

    /// Sends ciphertext that a write has left over. If this returns false, call it again at the next writable edge.
    #[inline]
    pub(crate) fn flush(&self) -> io::Result<bool> {
        if let Self::Tls(tls) = self { tls.flush() } else { Ok(true) }
    }

    /// Whether the kernel has all bytes that were written.
    #[inline]
    pub(crate) fn is_flushed(&self) -> bool {
        if let Self::Tls(tls) = self { tls.is_flushed() } else { true }
    }
}

impl Wire for Stream {
    fn receive(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.read(buf)
    }

    fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if let [only] = slices { self.write(only) } else { self.write_vectored(slices) }
    }

    fn end(&self, how: Shutdown) -> io::Result<()> {
        self.shutdown(how)
    }
}

impl fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsStream").field("socket", &self.socket).finish_non_exhaustive()
    }
}
