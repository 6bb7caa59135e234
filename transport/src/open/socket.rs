//! A socket of an opening, with the bytes that wait in each direction.

use std::{cell::Cell, io, sync::Arc};

use bytes::BytesMut;

use super::setup::Role;
use crate::{
    Error, ErrorKind, Result,
    event::poller::Key,
    link::io::{Io, Source},
    proto::hello::{self, Message},
    tcp::Stream,
};

/// How much to read at once during the handshake, bytes. A hello has at most 8 KiB; data that a fast peer sends after
/// it stays in the socket.
const READ: usize = 16 << 10;

/// The question whether the server runs. An open connection ignores a late answer, because none of its own has this id.
pub(super) const PING: Message = Message::Ping(0);

/// Adds the answer to a Ping to an outbox. A client waits for each answer before it asks again.
pub(super) fn answer_ping(outbox: &mut Vec<u8>, id: u64) -> Result<()> {
    if outbox.len() > READ {
        return Err(Error::new(ErrorKind::Protocol, "the client sends pings, and does not read the answers"));
    }
    outbox.extend(hello::encode(&Message::Pong(id)));
    Ok(())
}

/// A socket that the poller watches. Whoever has it must [close](Self::close) it, or pass `source` on.
pub(super) struct Socket {
    pub(super) stream: Arc<Stream>,
    pub(super) source: Key,
    pub(super) inbox: BytesMut,
    pub(super) outbox: Vec<u8>,
    /// The peer has closed its side of the stream.
    pub(super) eof: bool,
    /// An edge reported that the peer has closed the socket. No further edge will come, although bytes may still be unread.
    pub(super) peer_closed: Cell<bool>,
}

impl Socket {
    /// Has the edges of `stream` reported to `connection`.
    pub(super) fn watch(io: &mut Io, connection: Key, stream: Stream) -> Result<Self> {
        let source = io.sources.insert(Source::Socket(connection));
        if let Err(error) = io.poller.add(&stream, source) {
            io.sources.remove(source);
            return Err(Error::from_io("watching the socket", &error));
        }
        let stream = Arc::new(stream);
        Ok(Self { stream, source, inbox: BytesMut::new(), outbox: Vec::new(), eof: false, peer_closed: false.into() })
    }

    pub(super) fn close(self, io: &mut Io) {
        io.sources.remove(self.source);
        io.poller.remove(&*self.stream);
    }

    pub(super) fn say(&mut self, message: &Message) -> Result<()> {
        self.say_bytes(&hello::encode(message))
    }

    pub(super) fn say_bytes(&mut self, message: &[u8]) -> Result<()> {
        self.outbox.extend_from_slice(message);
        self.write()
    }

    pub(super) fn write(&mut self) -> Result<()> {
        while !self.outbox.is_empty() {
            match self.stream.write(&self.outbox) {
                Ok(n) => drop(self.outbox.drain(..n)),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(Error::from_io("handshake", &e)),
            }
        }
        self.stream.flush().map(drop).map_err(|e| Error::from_io("handshake", &e))
    }

    /// Reads at most one hello and a little more. The reader of the open connection reads the rest.
    pub(super) fn read(&mut self) -> Result<()> {
        let mut bytes = [0; READ];
        while self.inbox.len() < READ && !self.eof {
            match self.stream.read(&mut bytes) {
                Ok(0) => self.eof = true,
                Ok(n) => self.inbox.extend_from_slice(&bytes[..n]),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(Error::from_io("handshake", &e)),
            }
        }
        Ok(())
    }

    /// Fails if no more bytes can come.
    pub(super) fn expect_more(&self, role: Role) -> Result<()> {
        let text = match role {
            _ if !self.eof => return Ok(()),
            Role::Dial => "the peer closed the socket during the handshake: it may not speak ucrpc, or is stopping",
            Role::Accept => "the client closed the socket during the handshake",
        };
        Err(Error::new(ErrorKind::Reset, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_answers_to_pings_are_limited() {
        let mut outbox = vec![0; hello::ENVELOPE + hello::MAX_FIELDS_LEN];
        let answered = (0..10_000).take_while(|id| answer_ping(&mut outbox, *id).is_ok()).count();
        assert!(answered > 1 && outbox.len() < 2 * READ);
    }
}
