//! The messages between nodes, and how a batch of entries is split into calls.

use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{LogIdOptionExt, RaftTypeConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use ucrpc::{Bytes, Status};

use crate::blob::{self, Collecting};
use crate::codec::Codec;

mod generated {
    ucrpc::include_proto!("ucrpc.raft");
}
pub(crate) use generated::raft_client::RaftClient;
pub(crate) use generated::{Header, Reply, Request, raft_server};

/// The version of the messages between nodes. It covers `raft.proto` and the serde form of the values in them.
pub const VERSION: u32 = 2;

/// A call is full with this many bytes of entries. openraft only counts entries, and repeats a batch that is too large unchanged.
const CALL_BYTES: usize = 4 << 20;

/// The most entries in a call. A decoded entry takes more memory than its bytes on the wire.
const CALL_ENTRIES: usize = 1 << 16;

/// The most log ids in a hint about a conflict, which is as many as openraft gives.
const HINT_IDS: usize = 8;

/// The length before each entry.
const LEN_BYTES: usize = size_of::<u32>();

pub(crate) fn header<K: Codec>(cluster: &Bytes, group: u64, target: &impl ToString) -> Header {
    let (codec, cluster, target) = (K::NAME.into(), cluster.clone(), target.to_string().into());
    Header { version: VERSION, codec, cluster, group, target }
}

pub(crate) fn encode<K: Codec>(value: &impl Serialize) -> Result<Bytes, Status> {
    let mut out = Vec::with_capacity(64);
    K::encode(value, &mut out).map_err(cannot_encode::<K>)?;
    Ok(out.into())
}

fn cannot_encode<K: Codec>(error: impl ToString) -> Status {
    Status::internal(format!("{} cannot write a raft message: {}", K::NAME, error.to_string()))
}

#[inline]
pub(crate) fn decode<K: Codec, T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    K::decode(bytes)
        .map_err(|error| Status::invalid_argument(format!("{} cannot read a raft message: {error}", K::NAME)))
}

/// One call of `Append`.
pub(crate) struct Append<C: RaftTypeConfig> {
    pub(crate) request: Request,
    pub(crate) blobs: Vec<Bytes>,
    pub(crate) prev: Option<LogIdOf<C>>,
    pub(crate) last: Option<LogIdOf<C>>,
}

/// The reply to a call of `Append`. openraft's own has no serde form.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Appended<C: RaftTypeConfig> {
    /// The follower has all entries of the call.
    Accepted,
    /// The follower lacks the entry before those of the call. The hint has samples of its log from the last entry backwards, which
    /// spare the leader a search. It is an array, so that a peer cannot choose its length.
    Conflict {
        hint: Option<[Option<LogIdOf<C>>; HINT_IDS]>,
    },
    HigherVote(VoteOf<C>),
}

impl<C: RaftTypeConfig> Appended<C> {
    pub(crate) fn new(result: AppendResult<C>) -> Self {
        match result {
            Ok(_) => Self::Accepted,
            Err(AppendError::Conflict { log_id: _, hint }) => {
                Self::Conflict { hint: hint.map(|mut hint| std::array::from_fn(|_| hint.log_ids.pop())) }
            }
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Converts the reply to a call whose entries come after `prev` and end with `last`.
    pub(crate) fn into_result(
        self,
        prev: Option<LogIdOf<C>>,
        last: Option<LogIdOf<C>>,
    ) -> Result<AppendResult<C>, Status> {
        match self {
            Self::Accepted => Ok(Ok(last)),
            Self::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
            Self::Conflict { hint } => {
                let hint = hint.map(|ids| ConflictHint::new(ids.into_iter().rev().flatten().collect()));
                // openraft panics at this index.
                let overflows = hint.iter().flat_map(|hint| &hint.log_ids).any(|id| id.index == u64::MAX);
                match prev {
                    Some(log_id) if !overflows => Ok(Err(AppendError::Conflict { log_id, hint })),
                    _ => Err(Status::invalid_argument("the follower reports a conflict that no log can have")),
                }
            }
        }
    }
}

/// The calls that carry a batch, in order. There is at least one.
pub(crate) struct Appends<C: RaftTypeConfig> {
    /// Has no entries, and `prev_log_id` moves on with each call.
    head: AppendEntriesRequest<C>,
    entries: std::vec::IntoIter<C::Entry>,
    is_first: bool,
}

impl<C: RaftTypeConfig> Appends<C> {
    pub(crate) fn new(mut batch: AppendEntriesRequest<C>) -> Self {
        Self { entries: std::mem::take(&mut batch.entries).into_iter(), head: batch, is_first: true }
    }

    pub(crate) fn next<K: Codec>(&mut self, header: &Header) -> Option<Result<Append<C>, Status>> {
        (std::mem::take(&mut self.is_first) || self.entries.len() > 0).then(|| self.encode::<K>(header))
    }

    fn encode<K: Codec>(&mut self, header: &Header) -> Result<Append<C>, Status> {
        let (value, prev) = (encode::<K>(&self.head)?, self.head.prev_log_id.clone());
        let (entries, blobs) = blob::collect(|blobs| self.encode_entries::<K>(&blobs));
        let request = Request { header: Some(header.clone()), value, entries: entries?.into() };
        Ok(Append { request, blobs, prev, last: self.head.prev_log_id.clone() })
    }

    /// Takes the entries of one call.
    fn encode_entries<K: Codec>(&mut self, blobs: &Collecting) -> Result<Vec<u8>, Status> {
        let (mut out, count) = (Vec::new(), self.entries.len().min(CALL_ENTRIES));
        for entry in self.entries.by_ref().take(count) {
            let start = out.len();
            out.extend_from_slice(&[0; LEN_BYTES]);
            K::encode(&entry, &mut out).map_err(cannot_encode::<K>)?;
            let len = u32::try_from(out.len() - start - LEN_BYTES).map_err(cannot_encode::<K>)?;
            out[start..start + LEN_BYTES].copy_from_slice(&len.to_le_bytes());
            self.head.prev_log_id = Some(entry.log_id());
            let bytes = out.len() + blobs.len();
            if bytes >= CALL_BYTES {
                break;
            }
            // If the other entries are like the first, the buffers need not grow again.
            if start == 0 {
                let others = (count - 1).min(CALL_BYTES / bytes);
                out.reserve(out.len() * others);
                blobs.reserve(others);
            }
        }
        Ok(out)
    }
}

/// Splits the first entry off those of a call, unless it is cut off.
#[inline]
fn split_entry(entries: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = entries.split_first_chunk::<LEN_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// Reads a call of `Append`. openraft relies on consecutive entries, so that is checked here.
pub(crate) fn decode_append<C: RaftTypeConfig, K: Codec>(
    request: &Request,
    attachment: Bytes,
) -> Result<AppendEntriesRequest<C>, Status> {
    let mut batch: AppendEntriesRequest<C> = decode::<K, _>(&request.value)?;
    let malformed = |why: &'static str| Err(Status::invalid_argument(format!("a batch of raft entries {why}")));
    if !batch.entries.is_empty() || batch.prev_log_id.index() == Some(u64::MAX) {
        return malformed("has a malformed head");
    }
    let framed = std::iter::successors(split_entry(&request.entries), |(_, rest)| split_entry(rest));
    batch.entries.reserve_exact(framed.take(CALL_ENTRIES).count());
    blob::resolve(attachment, || {
        let mut rest = &request.entries[..];
        while !rest.is_empty() {
            let Some((entry, after)) = split_entry(rest) else {
                return malformed("is cut off");
            };
            if batch.entries.len() == CALL_ENTRIES {
                return malformed("has more than 65,536 entries");
            }
            let entry: C::Entry = decode::<K, _>(entry)?;
            if entry.index().checked_sub(batch.prev_log_id.next_index()) != Some(batch.entries.len() as u64) {
                return malformed("has a gap");
            }
            batch.entries.push(entry);
            rest = after;
        }
        Ok(batch)
    })
}

/// Reads `data` as a call of `Append`, with itself as the attachment. What is accepted must come back equal after another round trip.
#[cfg(any(fuzzing, test))]
pub fn fuzz(data: &[u8]) {
    use crate::codec::Postcard;

    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    struct Command(Vec<crate::Blob>);
    impl std::fmt::Display for Command {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            self.0.iter().try_for_each(|blob| write!(f, "{:?}", blob.0))
        }
    }
    openraft::declare_raft_types!(Types: D = Command);

    let data = Bytes::copy_from_slice(data);
    let at = data.first().map_or(0, |len| data.len().min(usize::from(*len) + 1));
    let request = Request { header: None, value: data.slice(at.min(1)..at), entries: data.slice(at..) };
    let Ok(batch) = decode_append::<Types, Postcard>(&request, data) else { return };
    let text = |batch: &AppendEntriesRequest<Types>| batch.entries.iter().map(ToString::to_string).collect::<String>();
    let (before, mut appends, mut after) = (text(&batch), Appends::new(batch), String::new());
    while let Some(Append { request, blobs, .. }) = appends.next::<Postcard>(&Header::default()).map(Result::unwrap) {
        after += &text(&decode_append::<Types, Postcard>(&request, blobs.concat().into()).unwrap());
    }
    assert_eq!(before, after);
}

#[cfg(test)]
mod tests;
