//! Moves bytes between rustls and an edge-triggered socket.
//!
//! Callers take a short read for an empty socket, and a short write for a full one. So a read decrypts until the caller's
//! buffers are full or the socket is empty, and a write encrypts until it has taken everything or the socket is full.

use std::{
    cell::Cell,
    io::{self, BufRead, IoSlice, IoSliceMut, Write},
    net::Shutdown,
    sync::Arc,
};

use bytes::{Buf, Bytes};
use rustls::{Connection, ProtocolVersion};

use super::{explain, names};
use crate::{
    Error, ErrorKind, Result,
    tls::{Established, Proof, Session, TlsInfo, Wire},
};

/// Ciphertext that may wait for the socket, bytes.
const UNSENT: usize = 128 << 10;

/// The least and the most to ask of the socket at once, bytes. The least holds a whole record.
const LEAST: usize = 17 << 10;
const MOST: usize = 128 << 10;

/// One read may decrypt this much, and [`PADDING_FACTOR`] times what it returns. The dispatcher's budget counts only what a
/// read returns, so records full of padding would otherwise keep it here.
const PADDING: usize = 1 << 20;
const PADDING_FACTOR: usize = 8;

thread_local! {
    /// rustls reads 4 KiB at a time. It gets them from here, so that one system call suffices for many.
    static CIPHERTEXT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

struct Rustls {
    connection: Connection,
    /// Ciphertext that was read from the socket, and that rustls has not taken yet.
    ahead: Bytes,
    /// The peer has sent data, so it has accepted this side's certificate.
    heard: bool,
    /// How the incoming direction has ended. Reads report it after the last plaintext.
    end: Option<Result<(), (io::ErrorKind, String)>>,
    /// The outgoing direction ends after the last ciphertext.
    closing: bool,
}

pub(super) fn begin(mut connection: Connection, ahead: Vec<u8>) -> Box<dyn Session> {
    connection.set_buffer_limit(Some(UNSENT));
    Box::new(Rustls { connection, ahead: ahead.into(), heard: false, end: None, closing: false })
}

/// The caller's buffers.
struct Plaintext<'a, 'b> {
    rest: &'a mut [IoSliceMut<'b>],
    /// The bytes of the first one that are filled.
    at: usize,
    room: usize,
}

impl<'a, 'b> Plaintext<'a, 'b> {
    fn new(bufs: &'a mut [IoSliceMut<'b>]) -> Self {
        Self { room: bufs.iter().map(|buf| buf.len()).sum(), rest: bufs, at: 0 }
    }

    /// Returns how many bytes it took. There must be room.
    fn put(&mut self, bytes: &[u8]) -> usize {
        while self.at == self.rest[0].len() {
            (self.rest, self.at) = (&mut std::mem::take(&mut self.rest)[1..], 0);
        }
        let len = bytes.len().min(self.rest[0].len() - self.at);
        self.rest[0][self.at..][..len].copy_from_slice(&bytes[..len]);
        (self.at, self.room) = (self.at + len, self.room - len);
        len
    }
}

impl Rustls {
    fn peer(&self) -> &'static str {
        if matches!(self.connection, Connection::Client(_)) { "server" } else { "client" }
    }

    /// Decrypts until `ciphertext` is used up, or there is plaintext that has no room. Returns how much it has used.
    fn decrypt(&mut self, ciphertext: &[u8], out: &mut Plaintext<'_, '_>) -> usize {
        let mut rest = ciphertext;
        loop {
            let mut reader = self.connection.reader();
            match reader.fill_buf() {
                // The peer has sent `close_notify`.
                Ok([]) => {
                    self.end.get_or_insert(Ok(()));
                    break;
                }
                Ok(_) if out.room == 0 => break,
                Ok(bytes) => {
                    let taken = out.put(bytes);
                    reader.consume(taken);
                    self.heard = true;
                }
                Err(_) if rest.is_empty() || self.end.is_some() => break,
                Err(_) => self.end = self.feed(&mut rest).err().map(Err),
            }
        }
        ciphertext.len() - rest.len()
    }

    fn feed(&mut self, ciphertext: &mut &[u8]) -> Result<(), (io::ErrorKind, String)> {
        let broken = io::ErrorKind::ConnectionAborted;
        self.connection.read_tls(ciphertext).map_err(|error| (broken, error.to_string()))?;
        let Err(error) = self.connection.process_new_packets() else { return Ok(()) };
        // In TLS 1.3, a client hears only after its handshake that it is refused. The server has then read none of its data.
        let is_refused = !self.heard && explain::refusal(&error).is_some();
        let kind = if is_refused { io::ErrorKind::ConnectionRefused } else { broken };
        Err((kind, explain::explain(&error, self.peer())))
    }

    fn decrypt_ahead(&mut self, out: &mut Plaintext<'_, '_>) {
        let mut ahead = std::mem::take(&mut self.ahead);
        ahead.advance(self.decrypt(&ahead, out));
        // An empty one would keep its memory.
        if !ahead.is_empty() {
            self.ahead = ahead;
        }
    }

    /// Reads the socket once, and decrypts. Returns how much it has read, and whether the socket may have more.
    fn receive(&mut self, wire: &dyn Wire, out: &mut Plaintext<'_, '_>) -> (usize, bool) {
        if !self.ahead.is_empty() || self.end.is_some() {
            return (0, false);
        }
        let mut buffer = CIPHERTEXT.try_with(Cell::take).unwrap_or_default();
        buffer.resize(MOST, 0);
        let (asked, mut got) = (out.room.clamp(LEAST, MOST), 0);
        match wire.receive(&mut buffer[..asked]) {
            // Many peers send no `close_notify`. Every protocol above has lengths, and notices if something is cut off.
            Ok(0) => self.end = Some(Ok(())),
            Ok(len) => {
                let used = self.decrypt(&buffer[..len], out);
                (self.ahead, got) = (Bytes::copy_from_slice(&buffer[used..len]), len);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => self.end = Some(Err((error.kind(), error.to_string()))),
        }
        let _ = CIPHERTEXT.try_with(|cell| cell.set(buffer));
        (got, got == asked)
    }

    fn failure(&self) -> Option<io::Error> {
        let (kind, text) = self.end.as_ref()?.as_ref().err()?;
        Some(io::Error::new(*kind, format!("TLS: {text}")))
    }

    fn established(&self) -> Result<Established> {
        let connection = &self.connection;
        let is_13 = connection.protocol_version() == Some(ProtocolVersion::TLSv1_3);
        let proof = |label: &[u8]| {
            let mut proof = Proof::default();
            // In TLS 1.2, somebody in the middle may give two sessions the same secret (RFC 7627). So no proof matches there.
            let made = if is_13 {
                connection.export_keying_material(&mut proof, label, None).is_ok()
            } else {
                getrandom::fill(&mut proof).is_ok()
            };
            made.then_some(proof).ok_or_else(|| Error::new(ErrorKind::System, "TLS: the session exports no secrets"))
        };
        let info = TlsInfo {
            version: if is_13 { "1.3" } else { "1.2" },
            cipher: connection.negotiated_cipher_suite().and_then(|suite| suite.suite().as_str()).unwrap_or("unknown"),
            alpn: connection.alpn_protocol().map(|name| String::from_utf8_lossy(name).into_owned()),
            certificate: connection.peer_certificates().and_then(names::describe),
        };
        Ok(Established {
            info: Arc::new(info),
            shm_client: proof(b"EXPORTER-ucrpc-shm-client")?,
            shm_server: proof(b"EXPORTER-ucrpc-shm-server")?,
            ucx: proof(b"EXPORTER-ucrpc-ucx")?,
        })
    }
}

impl Session for Rustls {
    fn handshake(&mut self, wire: &dyn Wire) -> Result<Option<Established>> {
        let nowhere = &mut Plaintext::new(&mut []);
        self.decrypt_ahead(nowhere);
        self.receive(wire, nowhere);
        // After an error, this sends the alert that tells the peer why.
        let sent = self.flush(wire);
        let (peer, is_done) = (self.peer(), !self.connection.is_handshaking());
        let why = match (&self.end, sent) {
            (Some(Err((kind, text))), _) if *kind != io::ErrorKind::ConnectionReset => text.clone(),
            (_, Ok(_)) if is_done => return self.established().map(Some),
            (None, Ok(_)) => return Ok(None),
            _ if self.connection.protocol_version().is_none() => {
                format!("the {peer} closed the connection at the start of the handshake: it may have no TLS")
            }
            _ => format!("the {peer} closed the connection during the handshake"),
        };
        Err(Error::new(ErrorKind::Refused, format!("TLS: {why}")))
    }

    fn read(&mut self, wire: &dyn Wire, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        let mut out = Plaintext::new(bufs);
        let (asked, mut received) = (out.room, 0);
        self.decrypt_ahead(&mut out);
        while out.room > 0 {
            let (got, has_more) = self.receive(wire, &mut out);
            received += got;
            if received > PADDING + PADDING_FACTOR * (asked - out.room) {
                let text = format!("the {}'s records have almost no data", self.peer());
                self.end = Some(Err((io::ErrorKind::ConnectionAborted, text)));
            }
            // `WouldBlock` must come from the socket itself: the end of the stream may be behind half a record.
            if got == 0 || (!has_more && out.room < asked) {
                break;
            }
        }
        if self.end.is_some() && !self.is_flushed() {
            // There may be an alert for the peer.
            let _ = self.flush(wire);
        }
        match asked - out.room {
            0 if self.end.is_none() => Err(io::ErrorKind::WouldBlock.into()),
            0 => self.failure().map_or(Ok(0), Err),
            len => {
                if self.end.is_some() {
                    // The peer may keep its socket open. This raises the edge at which the caller looks for the end.
                    let _ = wire.end(Shutdown::Read);
                }
                Ok(len)
            }
        }
    }

    fn write(&mut self, wire: &dyn Wire, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.closing {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        if !self.flush(wire)? {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let all: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut taken = self.connection.writer().write_vectored(slices)?;
        while self.flush(wire)? && taken < all {
            let mut rest = &mut slices.to_vec()[..];
            IoSlice::advance_slices(&mut rest, taken);
            match self.connection.writer().write_vectored(rest)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                more => taken += more,
            }
        }
        Ok(taken)
    }

    fn flush(&mut self, wire: &dyn Wire) -> io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Sending(wire)) {
                Ok(_) if self.closing && self.is_flushed() => wire.end(Shutdown::Write)?,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => {
                    // The peer may have said why before it closed the socket.
                    self.receive(wire, &mut Plaintext::new(&mut []));
                    return Err(self.failure().unwrap_or(error));
                }
            }
        }
        Ok(true)
    }

    fn is_flushed(&self) -> bool {
        !self.connection.wants_write()
    }

    fn close(&mut self, wire: &dyn Wire) -> io::Result<()> {
        self.closing = true;
        self.connection.send_close_notify();
        if self.is_flushed() { wire.end(Shutdown::Write) } else { self.flush(wire).map(drop) }
    }
}

struct Sending<'a>(&'a dyn Wire);

impl Write for Sending<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.send(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
