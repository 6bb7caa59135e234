//! A relay between a client and a server that can change their handshake. So a test can imitate a lying peer without
//! UCX code of its own.
//!
//! It knows the cluster key, so changed messages still have the right MAC.

use std::{
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
};

use ucrpc::transport::__private::proto::{
    auth::{Transcript, Trust},
    hello::{self, Decoded, Message, Response, Transport},
};

use crate::process::KEY;

/// Changes a message of the negotiation.
pub(crate) type Edit = fn(&mut Message);

/// Changes nothing.
pub(crate) fn honest(_: &mut Message) {}

/// A running relay. It stops with the process.
pub(crate) struct HandshakeRelay {
    address: SocketAddr,
    responses: Arc<Mutex<Vec<Response>>>,
}

impl HandshakeRelay {
    /// Relays to `server`, and changes the messages of each side.
    pub(crate) fn start(server: SocketAddr, from_client: Edit, from_server: Edit) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
        let address = listener.local_addr().expect("bound");
        let responses: Arc<Mutex<Vec<_>>> = Arc::default();
        let seen = responses.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let server = TcpStream::connect(server).expect("the server listens");
                let seen = seen.clone();
                std::thread::spawn(move || {
                    let (mut client, mut server) = (Side::new(client), Side::new(server));
                    let _ = negotiate(&mut client, &mut server, from_client, from_server, &seen);
                    let (back, forth) = (client.both_ways(), server.both_ways());
                    std::thread::spawn(move || copy(back.0, forth.1));
                    copy(forth.0, back.1);
                });
            }
        });
        Self { address, responses }
    }

    /// The address on which it listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The description of UCX that a client has sent last.
    pub(crate) fn response(&self) -> Response {
        self.responses.lock().expect("not poisoned").last().expect("a client has connected").clone()
    }
}

/// Relays the handshake up to the Accept. `None` if one side has gone.
fn negotiate(
    client: &mut Side,
    server: &mut Side,
    from_client: Edit,
    from_server: Edit,
    seen: &Mutex<Vec<Response>>,
) -> Option<()> {
    let (mut hello, bytes) = client.read()?;
    let trust = Trust::Key(KEY);
    client.transcript = Some(Transcript::new(&trust, &bytes));
    from_client(&mut hello);
    let bytes = hello::encode(&hello);
    server.transcript = Some(Transcript::new(&trust, &bytes));
    server.stream.write_all(&bytes).ok()?;
    loop {
        let (mut message, _) = server.read()?;
        from_server(&mut message);
        client.say(&message);
        if !matches!(message, Message::Challenge(_)) {
            return Some(());
        }
        let (mut message, _) = client.read()?;
        if let Message::Response(response) = &message {
            seen.lock().expect("not poisoned").push(response.clone());
        }
        from_client(&mut message);
        server.say(&message);
    }
}

/// One side of a handshake: its socket, and the messages that it knows.
pub(crate) struct Side {
    pub(crate) stream: TcpStream,
    unread: Vec<u8>,
    transcript: Option<Transcript>,
}

impl Side {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream, unread: Vec::new(), transcript: None }
    }

    /// Sends a hello, which begins the handshake.
    pub(crate) fn greet(&mut self, hello: &hello::ClientHello) {
        let bytes = hello::encode(&Message::ClientHello(hello.clone()));
        self.transcript = Some(Transcript::new(&Trust::Key(KEY), &bytes));
        let _ = self.stream.write_all(&bytes);
    }

    /// Sends a message, with a MAC if it needs one.
    pub(crate) fn say(&mut self, message: &Message) {
        let bytes = match &mut self.transcript {
            Some(transcript) if is_sealed(message) => transcript.seal(message),
            _ => hello::encode(message),
        };
        // Ignores errors, because the other side may already have closed the connection.
        let _ = self.stream.write_all(&bytes);
    }

    /// Reads a message, and returns it with its bytes. `None` if the stream ends, or contains something else.
    pub(crate) fn read(&mut self) -> Option<(Message, Vec<u8>)> {
        let mut part = [0; 4096];
        loop {
            if let Decoded::Message(message, used) = hello::decode(&self.unread).ok()? {
                let rest = self.unread.split_off(used);
                let bytes = std::mem::replace(&mut self.unread, rest);
                if let Some(transcript) = self.transcript.as_mut().filter(|_| is_sealed(&message)) {
                    assert!(transcript.verify(&bytes), "{message:?} has a wrong MAC");
                }
                return Some((message, bytes));
            }
            match self.stream.read(&mut part) {
                Ok(n) if n > 0 => self.unread.extend_from_slice(&part[..n]),
                _ => return None,
            }
        }
    }

    /// The bytes that were read but not used, and the socket.
    fn both_ways(self) -> (impl Read + Send + use<>, TcpStream) {
        let writer = self.stream.try_clone().expect("clone a socket");
        (std::io::Cursor::new(self.unread).chain(self.stream), writer)
    }
}

fn is_sealed(message: &Message) -> bool {
    match message {
        Message::Challenge(_) | Message::Response(_) => true,
        Message::Accept(accept) => accept.transport == Transport::Ucx,
        _ => false,
    }
}

fn copy(mut from: impl Read, mut to: TcpStream) {
    let _ = std::io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Write);
}
