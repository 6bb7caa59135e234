//! Lets both sides prove that they have the same cluster key, before UCX sees anything from either.
//!
//! Each message after the client's hello ends with a MAC over the whole conversation so far, including the message
//! itself. The message type in the envelope distinguishes the two directions, and the nonces in hello and challenge
//! prevent replays. If no key is required (see [`Trust::Open`]), the same code runs with a key of zeroes. It then
//! detects mistakes, but not attackers.

use std::fmt;

use hmac::{Hmac, Mac};
use sha2::Sha256;

use super::hello;
pub use crate::key::{ClusterKey, LEN};

/// Why a peer may use UCX with this side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The peer has the same cluster key.
    Key(ClusterKey),
    /// The peer is on a network that needs no key.
    Open,
}

/// The conversation so far, as the state of a MAC.
#[derive(Clone)]
pub struct Transcript(Hmac<Sha256>);

impl Transcript {
    /// Begins a conversation with the bytes of the client's hello.
    pub fn new(trust: &Trust, hello: &[u8]) -> Self {
        let key = match trust {
            Trust::Key(key) => key.clone(),
            Trust::Open => ClusterKey::new([0; LEN]),
        };
        Self(key.mac().chain_update(hello))
    }

    /// Encodes `message` with its MAC.
    pub fn seal(&mut self, message: &hello::Message) -> Vec<u8> {
        self.seal_encoded(hello::encode(message))
    }

    /// Adds its MAC to an encoded message.
    pub fn seal_encoded(&mut self, message: Vec<u8>) -> Vec<u8> {
        let mut bytes = hello::with_mac(message);
        let content = bytes.len() - LEN;
        let tag = self.0.clone().chain_update(&bytes[..content]).finalize().into_bytes();
        bytes[content..].copy_from_slice(&tag);
        self.0.update(&bytes);
        bytes
    }

    /// Whether a message ends with the right MAC.
    #[must_use]
    pub fn verify(&mut self, bytes: &[u8]) -> bool {
        let Some((content, tag)) = bytes.split_last_chunk::<LEN>() else { return false };
        // This comparison takes constant time.
        let genuine = self.0.clone().chain_update(content).verify(tag.into()).is_ok();
        self.0.update(bytes);
        genuine
    }
}

impl fmt::Debug for Transcript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transcript")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hello::{Decoded, Message, Response, UcxInfo};

    fn key(byte: u8) -> ClusterKey {
        ClusterKey::new([byte; LEN])
    }

    fn message() -> Message {
        let ucx = UcxInfo { version: (1, 13, 1), fingerprint: 7, settings: "s".into(), worker_address: vec![1, 2, 3] };
        Message::Response(Response { ucx, least_endpoint: None })
    }

    #[test]
    fn a_mac_is_valid_only_for_the_same_key_and_conversation() {
        let ours = Trust::Key(key(1));
        let bytes = Transcript::new(&ours, b"hello").seal(&message());
        let Ok(Decoded::Message(read, used)) = hello::decode(&bytes) else { panic!("not read back") };
        assert_eq!((read, used), (message(), bytes.len()));
        assert!(Transcript::new(&ours, b"hello").verify(&bytes));
        for (trust, hello) in [(Trust::Key(key(2)), &b"hello"[..]), (Trust::Open, b"hello"), (ours.clone(), b"hellO")] {
            assert!(!Transcript::new(&trust, hello).verify(&bytes), "{trust:?}");
        }
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(!Transcript::new(&ours, b"hello").verify(&changed), "byte {at}");
        }
        assert!(!Transcript::new(&ours, b"hello").verify(&bytes[..LEN - 1]));
    }

    #[test]
    fn a_replayed_message_is_refused() {
        let trust = Trust::Key(key(1));
        let (mut writer, mut reader) = (Transcript::new(&trust, b"hello"), Transcript::new(&trust, b"hello"));
        let first = writer.seal(&message());
        assert!(reader.verify(&first));
        assert!(!reader.verify(&first));
    }
}
