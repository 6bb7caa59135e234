//! HTTP/2 frame by frame, for orders and amounts that no library lets a test choose.

#![allow(dead_code, reason = "each of the two test programs uses a part")]

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RESET: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const ACK: u8 = 1;
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;

/// The payload of a reset that cancels a call.
pub(crate) const CANCEL: [u8; 4] = [0, 0, 0, 8];

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// POST, http, the path of a method of `Mirror` and the content type, as HPACK writes them.
pub(crate) fn fields(method: &str) -> Vec<u8> {
    let path = format!("/Mirror/{method}");
    [&b"\x83\x86\x04"[..], &[path.len() as u8], path.as_bytes(), b"\x0f\x10\x10application/grpc"].concat()
}

pub(crate) fn call(stream: u32, method: &str) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &fields(method))
}

/// A message with gRPC's prefix.
pub(crate) fn framed(message: &impl prost::Message) -> Vec<u8> {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
}

pub(crate) struct Peer(pub(crate) TcpStream);

impl Peer {
    /// A client that has agreed on the settings.
    pub(crate) fn connect(address: SocketAddr) -> Self {
        let client = Self::new(TcpStream::connect(address).unwrap());
        client.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());
        client.next(SETTINGS);
        client.send(&frame(SETTINGS, ACK, 0, &[]));
        client
    }

    pub(crate) fn new(socket: TcpStream) -> Self {
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        Self(socket)
    }

    pub(crate) fn send(&self, bytes: &[u8]) {
        (&self.0).write_all(bytes).expect("the connection stays open");
    }

    /// The type, the stream and the payload of the next frame.
    pub(crate) fn read(&self) -> Option<(u8, u32, Vec<u8>)> {
        let mut head = [0; 9];
        (&self.0).read_exact(&mut head).ok()?;
        let [a, b, c, kind, _, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        (&self.0).read_exact(&mut payload).ok()?;
        Some((kind, u32::from_be_bytes(stream), payload))
    }

    /// The payload of the next frame of this type.
    pub(crate) fn next(&self, wanted: u8) -> Vec<u8> {
        loop {
            let (kind, _, payload) = self.read().expect("the connection stays open");
            assert!(kind != GOAWAY || payload[4..8] == [0; 4], "GOAWAY {}", payload.escape_ascii());
            if kind == wanted {
                return payload;
            }
        }
    }

    /// The payload of the GOAWAY with which the other side ends the connection.
    pub(crate) fn next_error(&self) -> Vec<u8> {
        std::iter::from_fn(|| self.read()).find(|(kind, ..)| *kind == GOAWAY).expect("a GOAWAY").2
    }

    /// Waits until the other side has read all frames so far.
    pub(crate) fn sync(&self) {
        self.send(&frame(PING, 0, 0, b"are you?"));
        while self.next(PING) != b"are you?" {}
    }
}
