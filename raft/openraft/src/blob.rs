//! Bytes inside an entry that travel in the attachment of a call.
//!
//! serde has no way to pass a context to a value, so the attachment lies in a thread-local while entries are written or read.

use std::cell::RefCell;
use std::fmt;
use std::ops::Deref;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use ucrpc::Bytes;

/// Bytes that are replicated without being serialized. Put them anywhere inside your entries.
///
/// The sender copies only blobs below 1 KiB before it passes them to ucrpc. A follower's blobs share the memory of the call that brought
/// them, which has about 4 MiB at most unless one entry is larger. Copy a small blob if you keep it for longer than its neighbours.
///
/// Outside the network, for example in your log, serde sees plain bytes.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Blob(pub Bytes);

impl Deref for Blob {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.0
    }
}

impl From<Bytes> for Blob {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

/// Shows only the length, because openraft logs entries.
impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Blob({} bytes)", self.len())
    }
}

/// Shorter blobs are copied together, which costs less than sending each as a piece of its own.
const COPY_BELOW: usize = 1024;

/// The blobs of a call that is being written.
#[derive(Default)]
struct Attachment {
    pieces: Vec<Bytes>,
    /// Copies of the small blobs that follow `pieces`.
    small: Vec<u8>,
    len: usize,
}

thread_local! {
    static OUTGOING: RefCell<Option<Attachment>> = const { RefCell::new(None) };
    static INCOMING: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Clears the thread-locals, also after a panic in the application's `Serialize` or `Deserialize`.
struct Scope;

impl Drop for Scope {
    fn drop(&mut self) {
        OUTGOING.take();
        INCOMING.take();
    }
}

impl Attachment {
    #[inline]
    fn push(&mut self, blob: &Bytes) {
        self.len += blob.len();
        if blob.len() < COPY_BELOW {
            self.small.extend_from_slice(blob);
        } else {
            self.end_piece();
            self.pieces.push(blob.clone());
        }
    }

    fn end_piece(&mut self) {
        if !self.small.is_empty() {
            self.pieces.push(std::mem::take(&mut self.small).into());
        }
    }

    fn into_pieces(mut self) -> Vec<Bytes> {
        self.end_piece();
        self.pieces
    }
}

/// Lets the writer of a call ask about the blobs that it has serialized so far.
pub(crate) struct Collecting(());

impl Collecting {
    /// Their bytes.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        OUTGOING.with_borrow(|attachment| attachment.as_ref().map_or(0, |attachment| attachment.len))
    }

    /// Makes room for so many times the small ones.
    pub(crate) fn reserve(&self, times: usize) {
        OUTGOING.with_borrow_mut(|attachment| {
            if let Some(Attachment { small, .. }) = attachment {
                small.reserve(small.len() * times);
            }
        });
    }
}

/// Also returns the blobs that `write` serializes, as the pieces of an attachment. Each blob is written as its offset and its length.
pub(crate) fn collect<T>(write: impl FnOnce(Collecting) -> T) -> (T, Vec<Bytes>) {
    let _scope = Scope;
    OUTGOING.set(Some(Attachment::default()));
    let result = write(Collecting(()));
    (result, OUTGOING.take().unwrap_or_default().into_pieces())
}

/// Takes the blobs that `read` deserializes from `attachment`.
pub(crate) fn resolve<T>(attachment: Bytes, read: impl FnOnce() -> T) -> T {
    let _scope = Scope;
    INCOMING.set(Some(attachment));
    read()
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let offset = OUTGOING.with_borrow_mut(|attachment| {
            let attachment = attachment.as_mut()?;
            attachment.push(self);
            Some(attachment.len - self.len())
        });
        match offset {
            Some(offset) => (offset, self.len()).serialize(serializer),
            None => serializer.serialize_bytes(self),
        }
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if INCOMING.with_borrow(Option::is_none) {
            return deserializer.deserialize_byte_buf(PlainBytes);
        }
        let (offset, len) = <(usize, usize)>::deserialize(deserializer)?;
        let bytes = INCOMING.with_borrow(|attachment| {
            let (attachment, end) = (attachment.as_ref()?, offset.checked_add(len)?);
            (end <= attachment.len()).then(|| attachment.slice(offset..end))
        });
        bytes.map(Self).ok_or_else(|| D::Error::custom("a blob lies outside the attachment"))
    }
}

struct PlainBytes;

impl<'de> Visitor<'de> for PlainBytes {
    type Value = Blob;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Blob, E> {
        Ok(bytes.to_vec().into())
    }

    fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Blob, E> {
        Ok(bytes.into())
    }

    /// JSON writes bytes as a list of numbers.
    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Blob, A::Error> {
        std::iter::from_fn(|| list.next_element().transpose()).collect::<Result<Vec<u8>, _>>().map(Blob::from)
    }
}
