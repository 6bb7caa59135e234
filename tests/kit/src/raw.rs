//! A peer that can send any bytes on its socket.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    time::Duration,
};

use ucrpc_transport::__private::proto::{
    header::{Credit, FrameHeader, Kind, MAX_HEADER, encode_prefix},
    hello::{self, Accept, ClientHello, Decoded, Message, Want},
};

/// How long the server may take to close a connection that violates the protocol.
pub const CLOSES: Duration = Duration::from_secs(20);

pub struct Raw<S = TcpStream> {
    pub stream: S,
    /// The server's Accept, if it has accepted the connection.
    pub accept: Option<Accept>,
}

/// The hello of an ordinary client that wants TCP.
pub fn hello(want: Want) -> ClientHello {
    ClientHello {
        want,
        required_features: 0,
        supported_features: 0,
        conn: 0,
        generation: 1,
        max_message: 64 << 20,
        max_head: 4 << 20,
        credit: Credit { messages: 1024, bytes: 16 << 20 },
        offer: None,
        no_ucx_reason: None,
        keepalive_ms: 0,
    }
}

impl Raw {
    /// Connects, and sends nothing.
    pub fn connect(port: &str) -> Self {
        let stream = TcpStream::connect(port).expect("the server listens");
        stream.set_read_timeout(Some(CLOSES)).expect("a timeout");
        Self { stream, accept: None }
    }

    /// Connects, and completes the handshake for TCP.
    pub fn open(port: &str) -> Self {
        Self::greet(Self::connect(port).stream)
    }

    /// Ends the sending direction.
    pub fn finish(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Write);
    }
}

impl<S: Read + Write> Raw<S> {
    /// Completes the handshake, so that frames can follow on this stream.
    pub fn greet(stream: S) -> Self {
        let mut raw = Self { stream, accept: None };
        raw.say(&Message::ClientHello(hello(Want::Tcp)));
        match raw.answer() {
            Message::Accept(accept) => raw.accept = Some(accept),
            other => panic!("no accept but {other:?}"),
        }
        raw
    }

    /// The next message of the negotiation.
    pub fn answer(&mut self) -> Message {
        read_message(&mut self.stream).expect("the server answers").0
    }

    pub fn say(&mut self, message: &Message) {
        self.write(&hello::encode(message));
    }

    /// Writes bytes. Ignores errors, because the server may already have closed the connection.
    pub fn write(&mut self, bytes: &[u8]) {
        let _ = self.stream.write_all(bytes);
    }

    /// A header for this connection.
    pub fn header(&self, kind: Kind, seq: u32) -> FrameHeader {
        let accept = self.accept.as_ref().expect("open");
        FrameHeader::new(kind, accept.conn, accept.generation, seq)
    }

    /// Writes a frame. Its header may contradict its payload.
    pub fn frame(&mut self, header: &FrameHeader, payload: &[u8]) {
        self.write(&frame(header, payload));
    }

    /// Waits until the server closes the connection, whatever it sends before.
    pub fn expect_closed(&mut self, what: &str) {
        expect_closed(&mut self.stream, what);
    }
}

/// Waits until the server closes this socket, whatever it sends before.
pub fn expect_closed(stream: &mut impl Read, what: &str) {
    let mut bytes = [0; 4096];
    loop {
        match stream.read(&mut bytes) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return,
            Err(error) => panic!("{what}: the server did not close: {error}"),
        }
    }
}

/// A frame's bytes.
pub fn frame(header: &FrameHeader, payload: &[u8]) -> Vec<u8> {
    let mut bytes = [0; MAX_HEADER];
    let len = header.encode(&mut bytes);
    let mut out = encode_prefix(len, payload.len() as u64).to_vec();
    out.extend_from_slice(&bytes[..len]);
    out.extend_from_slice(payload);
    out
}

/// Reads a negotiation message and the bytes after it. `None` if the stream ends, or contains something else.
pub fn read_message(from: &mut impl Read) -> Option<(Message, Vec<u8>)> {
    let (mut bytes, mut part) = (Vec::new(), [0; 4096]);
    loop {
        if let Decoded::Message(message, used) = hello::decode(&bytes).ok()? {
            return Some((message, bytes.split_off(used)));
        }
        match from.read(&mut part) {
            Ok(n) if n > 0 => bytes.extend_from_slice(&part[..n]),
            _ => return None,
        }
    }
}
