//! Two applications: one with openraft's default types and postcard, and one with its own types and JSON.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use futures_util::TryStreamExt;
use openraft::{BasicNode, EntryPayload, RaftTypeConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::RwLock;
use ucrpc::Bytes;
use ucrpc_openraft::{Blob, Codec, Pieces, Postcard, SnapshotData};

pub trait Kind:
    RaftTypeConfig<R = (), Entry: Clone, D: Clone + PartialEq, Membership: From<BTreeMap<Self::NodeId, Self::Node>>>
{
    type Codec: Codec;
    type Data: SnapshotData<Receiver: Clone> + From<Bytes> + Into<Bytes>;

    fn id(number: usize) -> Self::NodeId;
    fn node(address: &str) -> Self::Node;
    fn address(node: &Self::Node) -> &str;
    fn command(entry: Self::Entry) -> Option<Self::D>;
    fn receiver() -> <Self::Data as SnapshotData>::Receiver;
}

openraft::declare_raft_types!(pub Plain: D = Command, R = ());

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Text(String),
    Data(Blob),
    List(Vec<Self>),
    Map { before: u8, blobs: BTreeMap<String, Option<Blob>>, after: u64 },
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }
}

impl Kind for Plain {
    type Codec = Postcard;
    type Data = Scripted;

    fn id(number: usize) -> u64 {
        number as u64
    }

    fn node(address: &str) -> BasicNode {
        BasicNode::new(address)
    }

    fn address(node: &BasicNode) -> &str {
        &node.addr
    }

    fn command(entry: Self::Entry) -> Option<Command> {
        if let EntryPayload::Normal(command) = entry.payload { Some(command) } else { None }
    }

    fn receiver() -> Arc<Inbox> {
        Arc::default()
    }
}

/// A snapshot whose pieces a test chooses, and whose arrival it watches.
pub enum Scripted {
    Whole(Bytes),
    Pieces(Pieces),
}

#[derive(Default)]
pub struct Inbox {
    /// A test that locks it for writing keeps the receiver from reading.
    pub gate: RwLock<()>,
    /// One for each call of `from_pieces`.
    transfers: Mutex<Vec<Transfer>>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Transfer {
    Running,
    /// Has the length of each piece.
    Whole(Vec<usize>),
    Failed(String),
    Dropped,
}

impl Inbox {
    pub fn transfers(&self) -> Vec<Transfer> {
        self.transfers.lock().unwrap().clone()
    }
}

/// Records the end of a transfer, also if its future is dropped.
struct Ending<'a>(&'a Inbox, Transfer);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        *self.0.transfers.lock().unwrap().last_mut().unwrap() = self.1.clone();
    }
}

impl SnapshotData for Scripted {
    type Receiver = Arc<Inbox>;

    fn into_pieces(self) -> Pieces {
        match self {
            Self::Whole(bytes) => bytes.into_pieces(),
            Self::Pieces(pieces) => pieces,
        }
    }

    async fn from_pieces(inbox: &Arc<Inbox>, pieces: Pieces) -> io::Result<Self> {
        inbox.transfers.lock().unwrap().push(Transfer::Running);
        let mut ending = Ending(inbox, Transfer::Dropped);
        drop(inbox.gate.read().await);
        let pieces = pieces.try_collect::<Vec<_>>().await;
        ending.1 = match &pieces {
            Ok(pieces) => Transfer::Whole(pieces.iter().map(Bytes::len).collect()),
            Err(error) => Transfer::Failed(error.to_string()),
        };
        Ok(Self::Whole(pieces?.concat().into()))
    }
}

impl From<Bytes> for Scripted {
    fn from(bytes: Bytes) -> Self {
        Self::Whole(bytes)
    }
}

impl From<Scripted> for Bytes {
    fn from(snapshot: Scripted) -> Self {
        let Scripted::Whole(bytes) = snapshot else { panic!("only a sender has pieces") };
        bytes
    }
}

openraft::declare_raft_types!(pub Named: D = Document, R = (), NodeId = String, Node = Host);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    rack: u32,
    url: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Document {
    pub title: String,
    #[serde(flatten)]
    pub fields: BTreeMap<String, Field>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Field {
    Number(u64),
    /// serde reads the blob of this variant before it finds that `checksum` is missing.
    Checked {
        file: Blob,
        checksum: u32,
    },
    File {
        file: Blob,
    },
    Text(String),
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.title)
    }
}

pub struct Json;

impl Codec for Json {
    const NAME: &'static str = "json";

    fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> io::Result<()> {
        Ok(serde_json::to_writer(out, value)?)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

pub const SNAPSHOT_LIMIT: usize = 3 << 20;

impl Kind for Named {
    type Codec = Json;
    type Data = Bytes;

    fn id(number: usize) -> String {
        format!("nœud {number}")
    }

    fn node(address: &str) -> Host {
        Host { rack: 7, url: address.to_owned() }
    }

    fn address(node: &Host) -> &str {
        &node.url
    }

    fn command(entry: Self::Entry) -> Option<Document> {
        if let EntryPayload::Normal(document) = entry.payload { Some(document) } else { None }
    }

    fn receiver() -> usize {
        SNAPSHOT_LIMIT
    }
}
