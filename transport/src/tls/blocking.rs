//! A client's TLS session over a blocking stream, for the HTTP client of `ucrpc-names`.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    io::{self, IoSlice, IoSliceMut, Read, Write},
    net::Shutdown,
};

use super::{Session, Tls, Wire};

/// The most to read from the stream at once, bytes.
const CHUNK: usize = 16 << 10;

/// Ciphertext between the session and the stream. The session never blocks on it, and never sees the stream's errors, so a read
/// may be repeated after a timeout.
#[derive(Default)]
struct Buffers {
    incoming: RefCell<VecDeque<u8>>,
    outgoing: RefCell<Vec<u8>>,
    has_ended: Cell<bool>,
}

impl Wire for Buffers {
    fn receive(&self, buf: &mut [u8]) -> io::Result<usize> {
        match self.incoming.borrow_mut().read(buf)? {
            0 if !self.has_ended.get() => Err(io::ErrorKind::WouldBlock.into()),
            len => Ok(len),
        }
    }

    fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.outgoing.borrow_mut().write_vectored(slices)
    }

    fn end(&self, _: Shutdown) -> io::Result<()> {
        Ok(())
    }
}

/// The plaintext of a stream.
struct BlockingTls<S> {
    stream: S,
    session: Box<dyn Session>,
    buffers: Buffers,
}

impl Tls {
    /// Makes the handshake with the server `host` on a blocking stream, and returns the plaintext.
    ///
    /// # Errors
    /// Those of the stream, or why the handshake has failed.
    #[doc(hidden)]
    pub fn connect_blocking<S: Read + Write + Send>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<impl Read + Write + AsMut<S> + Send + use<S>> {
        let session = self.0.keys.connect(Vec::new(), host, self.expected().unwrap_or(host));
        let mut this = BlockingTls { stream, session: session.map_err(io::Error::other)?, buffers: Buffers::default() };
        loop {
            let step = this.session.handshake(&this.buffers);
            // After an error, this is the alert that tells the server why.
            let sent = this.flush();
            if step.map_err(io::Error::other)?.is_some() {
                return sent.map(|()| this);
            }
            sent.and_then(|()| this.fill())?;
        }
    }
}

impl<S> AsMut<S> for BlockingTls<S> {
    fn as_mut(&mut self) -> &mut S {
        &mut self.stream
    }
}

impl<S: Read> BlockingTls<S> {
    /// Blocks until the session has ciphertext to read, or the stream has ended.
    fn fill(&mut self) -> io::Result<()> {
        if self.buffers.incoming.get_mut().is_empty() {
            let mut chunk = [0; CHUNK];
            let len = self.stream.read(&mut chunk)?;
            self.buffers.incoming.get_mut().extend(&chunk[..len]);
            self.buffers.has_ended.set(len == 0);
        }
        Ok(())
    }

    /// Replaces the text of a write's error with the server's alert, if it sent one before it closed the connection. In TLS 1.3, a client
    /// writes its request before it hears that its certificate is refused.
    fn explain(&mut self, error: io::Error) -> io::Error {
        let is_closed = matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset);
        if !is_closed || self.fill().is_err() {
            return error;
        }
        // Unlike a read, this consumes no plaintext.
        match self.session.handshake(&self.buffers) {
            Err(alert) => io::Error::new(error.kind(), alert.text()),
            Ok(_) => error,
        }
    }
}

impl<S: Read + Write> Read for BlockingTls<S> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while !buf.is_empty() {
            match self.session.read(&self.buffers, &mut [IoSliceMut::new(buf)]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.fill()?,
                // An HTTP client would take an aborted connection for the end of the body, and lose the reason.
                result => return result.map_err(io::Error::other),
            }
        }
        Ok(0)
    }
}

impl<S: Read + Write> Write for BlockingTls<S> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.session.write(&self.buffers, &[IoSlice::new(buf)])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.buffers.outgoing.take()).map_err(|error| self.explain(error))
    }
}
