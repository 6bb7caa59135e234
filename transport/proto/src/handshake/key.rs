//! The cluster key: a secret by which the machines of a cluster recognise each other.

use std::{fmt, fs::Metadata, os::unix::fs::MetadataExt, str::FromStr};

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::{Error, ErrorKind};

/// Length of a key, a nonce and a message authentication code, bytes.
pub const LEN: usize = 32;

/// A secret that all machines of a cluster share: 32 random bytes, written as 64 hexadecimal digits.
///
/// `auto://` uses RDMA only between processes that prove to each other that they have the same key. The key must be
/// random, not a password: anyone who records a handshake can guess passwords offline.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey([u8; LEN]);

impl ClusterKey {
    /// Makes a key of these bytes. They must come from a cryptographic random number generator.
    pub const fn new(bytes: [u8; LEN]) -> Self {
        Self(bytes)
    }

    /// The key in the format of a key file: 64 hexadecimal digits.
    pub fn to_hex(&self) -> String {
        base16ct::lower::encode_string(&self.0)
    }

    /// Whether a key file is secret: nobody but its owner can read or write it. A file of root may also be readable by a group of
    /// this process, if the process does not run as root. Kubernetes mounts secrets so.
    pub fn is_secret(file: &Metadata) -> bool {
        let user = rustix::process::geteuid().as_raw();
        let mut groups = vec![rustix::process::getegid()];
        groups.extend(rustix::process::getgroups().unwrap_or_default());
        let is_in_group = groups.iter().any(|group| group.as_raw() == file.gid());
        is_secret(file.mode(), file.uid(), user, is_in_group)
    }

    /// Starts a message authentication code with this key.
    pub(crate) fn mac(&self) -> Hmac<Sha256> {
        // HMAC pads a short key with zeroes to the block size of its hash.
        let mut block = [0; 64];
        block[..LEN].copy_from_slice(&self.0);
        Hmac::new(&block.into())
    }

    /// A number that tells two sides whether their keys are equal. It reveals nothing else about the key.
    pub fn id(&self) -> u64 {
        let tag = self.mac().chain_update(b"ucrpc key id").finalize().into_bytes();
        u64::from_le_bytes([tag[0], tag[1], tag[2], tag[3], tag[4], tag[5], tag[6], tag[7]])
    }
}

fn is_secret(mode: u32, owner: u32, user: u32, is_in_group: bool) -> bool {
    mode & 0o077 == 0 || (mode & 0o037 == 0 && owner == 0 && user != 0 && is_in_group)
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey(id {:016x})", self.id())
    }
}

impl FromStr for ClusterKey {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        // Windows may put a mark before the text, which says only that it is UTF-8.
        let digits = text.trim_prefix('\u{feff}').trim();
        let key = base16ct::mixed::decode_vec(digits).ok().and_then(|bytes| bytes.try_into().ok());
        key.map(Self).ok_or_else(|| Error::new(ErrorKind::Invalid, "a cluster key has 64 hexadecimal digits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_survives_writing_and_reading() {
        let key: ClusterKey = format!("{}\n", ClusterKey::new([0xa7; LEN]).to_hex()).parse().expect("a key");
        assert_eq!(key, ClusterKey::new([0xa7; LEN]));
        let by_windows = format!("\u{feff}{}\r\n", key.to_hex().to_uppercase());
        assert_eq!(by_windows.parse::<ClusterKey>().expect("a key"), key);
        for bad in ["", "a7", &"g".repeat(64), &"a".repeat(65), &"é".repeat(32)] {
            assert!(bad.parse::<ClusterKey>().is_err(), "{bad:?}");
        }
        assert!(!format!("{key:?}").contains("a7a7"), "a key must not be logged");
    }

    #[test]
    fn only_root_can_let_a_group_read_a_key() {
        let (root, ours) = (0, 1000);
        assert!(is_secret(0o100600, ours, ours, true) && is_secret(0o100400, root, ours, false));
        assert!(is_secret(0o100440, root, ours, true), "a secret of Kubernetes");
        assert!(!is_secret(0o100440, root, ours, false), "readable by strangers only");
        assert!(!is_secret(0o100440, ours, ours, true) && !is_secret(0o100640, root, root, true));
        for writable_or_open in [0o100460, 0o100444, 0o100441, 0o100644] {
            assert!(!is_secret(writable_or_open, root, ours, true), "{writable_or_open:o}");
        }
    }
}
