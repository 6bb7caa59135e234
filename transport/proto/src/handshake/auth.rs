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
pub use crate::handshake::key::{ClusterKey, LEN};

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

/// The MAC with which a client shows that it has the cluster key, over any transport. It fits only one hello and one nonce of the server.
pub struct KeyProof(Hmac<Sha256>);

impl KeyProof {
    /// `hello` is the client's encoded hello, and `nonce` comes from the server's demand.
    pub fn new(key: &ClusterKey, hello: &[u8], nonce: &[u8; LEN]) -> Self {
        Self(key.mac().chain_update(b"ucrpc key proof").chain_update(nonce).chain_update(hello))
    }

    /// What the client sends.
    pub fn into_bytes(self) -> [u8; LEN] {
        self.0.finalize().into_bytes().into()
    }

    /// Returns true if the client has sent the right bytes. The comparison takes constant time.
    #[must_use]
    pub fn verify(self, bytes: &[u8; LEN]) -> bool {
        self.0.verify(bytes.into()).is_ok()
    }
}

impl fmt::Debug for KeyProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyProof")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handshake::hello::{Decoded, Message, Response, UcxInfo};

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
    fn a_proof_of_the_key_fits_one_key_hello_and_nonce() {
        let proof = |byte, hello, nonce| KeyProof::new(&key(byte), hello, &[nonce; LEN]);
        let bytes = proof(1, b"hello", 7).into_bytes();
        assert!(proof(1, b"hello", 7).verify(&bytes));
        for other in [proof(2, b"hello", 7), proof(1, b"hellO", 7), proof(1, b"hello", 8)] {
            assert!(!other.verify(&bytes));
        }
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
