//! Custom metadata: brpc's `user_fields`.

use bytes::{Bytes, BytesMut};

use crate::wire::UserFields;

/// Names and values that travel with a call or a response.
///
/// Made for a handful of small entries: each frame's meta contains them, and a lookup compares one after the other.
/// [`crate::wire::Limits`] has the limits. Values from brpc's C++ peers may be any bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Metadata(Vec<(Bytes, Bytes)>);

/// An entry that is too long for any meta.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "metadata entry of {len} bytes is longer than {}: send it in the message or as an attachment",
    Metadata::MAX_ENTRY
)]
pub struct MetadataError {
    /// Bytes of key and value.
    pub len: usize,
}

/// The most entries whose memory is kept for another call.
const SPARE_ENTRIES: usize = 8;

impl Metadata {
    /// The longest entry: key and value, in bytes.
    pub const MAX_ENTRY: usize = 32 << 10;

    /// No metadata. Allocates nothing.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Sets `key` to `value`, and replaces the former value.
    ///
    /// # Errors
    ///
    /// If the entry is longer than [`Self::MAX_ENTRY`]. Nothing changes then.
    pub fn insert(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), MetadataError> {
        let (key, value) = Self::entry(key.into(), value.into())?;
        match self.0.iter_mut().rfind(|entry| entry.0 == key) {
            Some(entry) => entry.1 = value,
            None => self.0.push((key, value)),
        }
        Ok(())
    }

    /// Adds an entry, and keeps others with the same key. gRPC and HTTP carry them all; brpc's peers see the last one.
    ///
    /// # Errors
    ///
    /// As [`Self::insert`].
    pub fn append(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), MetadataError> {
        self.0.push(Self::entry(key.into(), value.into())?);
        Ok(())
    }

    #[inline]
    fn entry(key: Bytes, value: Bytes) -> Result<(Bytes, Bytes), MetadataError> {
        let len = key.len() + value.len();
        if len > Self::MAX_ENTRY { Err(MetadataError { len }) } else { Ok((key, value)) }
    }

    /// The value of `key`, if it exists and is UTF-8.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.get_bytes(key).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// The value of `key`.
    pub fn get_bytes(&self, key: &str) -> Option<&Bytes> {
        // A key may come twice on the wire. The last one counts.
        self.0.iter().rev().find(|entry| entry.0 == key.as_bytes()).map(|entry| &entry.1)
    }

    /// All entries, in the order in which they were set or came.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// A copy that lacks the entries whose key `is_unwanted`.
    pub(crate) fn without(&self, is_unwanted: impl Fn(&[u8]) -> bool) -> Self {
        Self(self.0.iter().filter(|entry| !is_unwanted(&entry.0)).cloned().collect())
    }

    /// Adds all entries of `other`, and keeps those with the same keys.
    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The entries as they go into a meta.
    #[doc(hidden)]
    #[inline]
    pub fn as_user_fields(&self) -> UserFields<'_> {
        UserFields::from(self.0.as_slice())
    }

    /// Adds the entries of a meta: see [`UserFields::copy_into`].
    pub(super) fn copy_from(&mut self, fields: UserFields<'_>, texts: &mut BytesMut) -> usize {
        fields.copy_into(&mut self.0, texts)
    }

    /// Drops the entries, and keeps their memory unless that is large.
    #[inline(always)]
    pub(super) fn clear(&mut self) {
        if self.0.capacity() == 0 {
            return;
        }
        if self.0.capacity() <= SPARE_ENTRIES { self.0.clear() } else { *self = Self::new() }
    }

    /// Bytes of all keys and values.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|(key, value)| key.len() + value.len()).sum()
    }
}

#[doc(hidden)]
impl From<UserFields<'_>> for Metadata {
    fn from(fields: UserFields<'_>) -> Self {
        let mut metadata = Self::new();
        if !fields.is_empty() {
            metadata.copy_from(fields, &mut BytesMut::new());
        }
        metadata
    }
}
