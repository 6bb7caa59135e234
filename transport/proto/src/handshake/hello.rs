//! The handshake messages that both sides exchange over a byte stream before the first frame.
//!
//! ```text
//! 4 magic "UCRP" | u8 major | u8 type | u16 minor | u32 length of the fields
//! fields: u16 type | u16 length | value        (all little-endian)
//! ```
//!
//! A receiver skips unknown fields, unless their type has the bit [`REQUIRED_FIELD`]. Such a field is necessary to
//! understand the message, so the receiver must then reject it. Each field type may occur only once. A receiver accepts
//! messages with its own major version and any minor version.

mod codec;
mod origin;
pub mod rails;

pub use self::origin::Origin;
pub(crate) use codec::with_mac;
pub use codec::{decode, encode, has_demand, with_demand};

use super::key;
use crate::config::Lanes;
use crate::wire::header::Credit;

/// The first bytes of every handshake message, and therefore of every native connection.
pub const MAGIC: [u8; 4] = *b"UCRP";

/// The major version of the hello. It stays, because a peer rejects any other.
/// What is new is an optional field or a supported feature, as `docs/internals/wire-format.md` says.
pub const MAJOR: u8 = 1;

/// The minor version, which receivers ignore.
pub const MINOR: u16 = 0;

/// Length of the part before the fields, bytes.
pub const ENVELOPE: usize = 12;

/// Longest total length of a message's fields, bytes. A worker address and four texts fit easily.
pub const MAX_FIELDS_LEN: usize = 8192;

/// Highest number of fields in a message. We send at most 12.
pub const MAX_FIELDS: usize = 64;

/// Longest UCX worker address, bytes. Even with a dozen devices, an address stays below 2 KiB.
pub const MAX_WORKER_ADDRESS: usize = 4096;

/// Longest text, bytes. The sender shortens longer ones.
pub const MAX_TEXT: usize = 512;

/// Length of the random name of a [`Message::ShmInvite`], bytes.
pub const INVITE: usize = 16;

/// The bit of a field type that forbids skipping the field.
pub const REQUIRED_FIELD: u16 = 0x8000;

/// A random number that a client sends in its hello over TCP, and again on the Unix socket to which it is invited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct OpeningId(pub [u8; INVITE]);

/// The transport that a client asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Want {
    /// UCX if available, otherwise TCP.
    #[default]
    Auto,
    /// TCP.
    Tcp,
    /// UCX only.
    Ucx,
}

/// Says that the client can use UCX with a peer that has the right key. Contains no data from UCX, and none that is
/// passed to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// A random number. It prevents the replay of an old conversation.
    pub nonce: [u8; key::LEN],
    /// The sets of transports that the client can use.
    pub lanes: LaneSets,
    /// The id of the client's cluster key, if it has one.
    pub key: Option<u64>,
    /// The client trusts the network between the two sides, and accepts a server without a key.
    pub open: bool,
}

/// A selection of UCX transport sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneSets {
    /// [`Lanes::Rdma`].
    pub rdma: bool,
    /// [`Lanes::All`].
    pub all: bool,
}

impl LaneSets {
    /// The largest set that both sides can use.
    pub fn common(self, other: Self) -> Option<Lanes> {
        match (self.all && other.all, self.rdma && other.rdma) {
            (true, _) => Some(Lanes::All),
            (false, true) => Some(Lanes::Rdma),
            (false, false) => None,
        }
    }
}

/// The transport that the server has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Transport {
    /// The byte stream on which the handshake takes place.
    Tcp,
    /// UCX, after both sides have tested the path.
    Ucx,
}

/// What a side must know about the other's UCX before it makes an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UcxInfo {
    /// Version of the library: major, minor, patch.
    pub version: (u16, u16, u16),
    /// A hash of the settings that must be equal on both sides.
    pub fingerprint: u64,
    /// These settings as text. At most [`MAX_TEXT`] bytes are sent.
    pub settings: String,
    /// The worker address: 1 to [`MAX_WORKER_ADDRESS`] bytes.
    pub worker_address: Vec<u8>,
}

impl UcxInfo {
    /// Whether the worker address is short enough to be sent.
    pub fn fits(&self) -> bool {
        (1..=MAX_WORKER_ADDRESS).contains(&self.worker_address.len())
    }
}

/// The client's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientHello {
    /// The transport that the client asks for.
    pub want: Want,
    /// Features that the server must support.
    pub required_features: u64,
    /// Features that the client supports.
    pub supported_features: u64,
    /// The client's id for the connection. Frames to the client carry it in their headers.
    pub conn: u32,
    /// The generation of that id.
    pub generation: u32,
    /// Longest frame (head and body) that the client accepts, bytes.
    pub max_message: u64,
    /// Longest head that the client accepts, bytes.
    pub max_head: u32,
    /// What the server may send before credit is returned.
    pub credit: Credit,
    /// Set if the client can use UCX.
    pub offer: Option<Offer>,
    /// Why the client can't use UCX: a code of [`super::negotiate`] and a text. Never sent together with `offer`.
    pub no_ucx_reason: Option<(u16, String)>,
    /// The client sends a PING after this many milliseconds of silence. 0 means never.
    pub keepalive_ms: u32,
}

/// The server would use UCX with this client, and proves that it has the same key. Ends with a MAC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Challenge {
    /// A random number. It prevents the replay of an old response.
    pub nonce: [u8; key::LEN],
    /// The set of UCX transports for the connection.
    pub lanes: Lanes,
    /// No key is needed, because both sides trust the network.
    pub open: bool,
}

/// The client proves that it has the key, and describes its UCX. Ends with a MAC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The description of the client's UCX.
    pub ucx: UcxInfo,
    /// The lowest number that the client can use for its UCX endpoint. Set if it could not use the number of an earlier
    /// attempt.
    pub least_endpoint: Option<u16>,
}

/// The server accepts the connection. Ends with a MAC if the connection continues over UCX.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accept {
    /// The transport that the server has chosen.
    pub transport: Transport,
    /// Why it is TCP although the client would accept UCX. Never sent with [`Transport::Ucx`].
    pub fallback: Option<(u16, String)>,
    /// The description of the server's UCX. Always sent with [`Transport::Ucx`].
    pub ucx: Option<UcxInfo>,
    /// Features that the client must support.
    pub required_features: u64,
    /// Features that the server supports.
    pub supported_features: u64,
    /// The server's id for the connection. Frames to the server carry it in their headers.
    pub conn: u32,
    /// The generation of that id.
    pub generation: u32,
    /// Longest frame (head and body) that the server accepts, bytes.
    pub max_message: u64,
    /// Longest head that the server accepts, bytes.
    pub max_head: u32,
    /// What the client may send before credit is returned.
    pub credit: Credit,
    /// The server sends a PING after this many milliseconds of silence. 0 means never.
    pub keepalive_ms: u32,
    /// The number of the server's UCX endpoint among those between the two workers. The client uses its own endpoint
    /// with the same number. Never sent with [`Transport::Tcp`].
    pub endpoint: Option<u16>,
}

/// The server rejects the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reject {
    /// The reason, as a [`super::negotiate::RejectCode`].
    pub code: u16,
    /// The reason, for people.
    pub text: String,
}

/// The UCX path works: the connection is open over UCX.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ready;

/// The sender gives UCX up. The connection continues over TCP, on the same socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fallback {
    /// The reason, as a code of [`super::negotiate`].
    pub code: u16,
    /// The reason, for people.
    pub text: String,
}

/// A handshake message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Type 1.
    ClientHello(ClientHello),
    /// Type 2.
    Accept(Accept),
    /// Type 3.
    Reject(Reject),
    /// Type 4.
    Ready(Ready),
    /// Type 5.
    Fallback(Fallback),
    /// Type 7. Asks for a [`Message::Pong`] with the same number. Sent on the control socket of an open UCX connection
    /// while large transfers occupy the UCX path.
    Ping(u64),
    /// Type 8.
    Pong(u64),
    /// Type 9.
    Challenge(Challenge),
    /// Type 10.
    Response(Response),
    /// Type 11. Names a Unix socket on which the client, which runs on the same host, can continue with shared memory.
    ShmInvite([u8; INVITE]),
    /// Type 12. The first message of each side on that socket, if they have a TLS session: a secret of that session.
    Proof([u8; key::LEN]),
    /// Type 15. A server that admits only holders of the cluster key answers a hello with this nonce first.
    KeyDemand([u8; key::LEN]),
    /// Type 16. The client's answer: see [`crate::handshake::auth::KeyProof`].
    KeyProof([u8; key::LEN]),
}

/// The result of decoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// The message is incomplete. At least this many bytes, counted from its start, are needed. That is more than were
    /// given, and never more than [`ENVELOPE`] + [`MAX_FIELDS_LEN`].
    NeedMore(usize),
    /// A message and its length in bytes.
    Message(Message, usize),
}

/// Why bytes are not a valid handshake message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The bytes do not start with [`MAGIC`].
    #[error("not a ucrpc hello")]
    Magic,
    /// The major version is not supported.
    #[error("peer speaks version {0} of the hello, this side speaks {MAJOR}")]
    Major(u8),
    /// The message type is unknown.
    #[error("unknown hello message type {0}")]
    MessageType(u8),
    /// The fields are longer than [`MAX_FIELDS_LEN`].
    #[error("hello of {0} bytes exceeds the limit of {MAX_FIELDS_LEN}")]
    TooLong(u32),
    /// There are more than [`MAX_FIELDS`] fields.
    #[error("hello has more than {MAX_FIELDS} fields")]
    TooManyFields,
    /// The last field extends beyond the end of the message.
    #[error("hello ends inside a field")]
    Truncated,
    /// A field is unknown and must not be skipped.
    #[error("hello has required field {0:#06x}, which this side does not know")]
    RequiredField(u16),
    /// A field type occurs twice.
    #[error("hello field {0} occurs twice")]
    Duplicate(u16),
    /// A required field is missing.
    #[error("hello field {0} is missing")]
    Missing(u16),
    /// The length of a field does not match its type.
    #[error("hello field {field} of {len} bytes has a wrong length")]
    FieldLength {
        /// The field's type.
        field: u16,
        /// Length of the field, bytes.
        len: usize,
    },
    /// A field has an unknown value.
    #[error("hello field {field} has unknown value {value}")]
    Value {
        /// The field's type.
        field: u16,
        /// The value.
        value: u8,
    },
    /// A text is not valid UTF-8.
    #[error("hello field {0} is not valid utf-8")]
    NotUtf8(u16),
    /// Two fields contradict each other.
    #[error("hello fields {0} and {1} contradict each other")]
    Contradiction(u16, u16),
}

#[cfg(test)]
mod tests;
