//! The memory that a body is received into: one buffer, or a list of them.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::{Bytes, BytesMut};

use crate::{
    memory::{AlignedBuf, PoolBuf, RegionBuf},
    outcome::{Completion, Outcome},
};

/// Memory to receive a body into, or to send it from.
#[derive(Debug)]
#[non_exhaustive]
pub enum RecvBuf {
    /// A buffer from a [`crate::Pool`], registered with the device if the device needs that.
    Pool(PoolBuf),
    /// Aligned memory that the application provides, for `O_DIRECT` and DMA.
    Aligned(AlignedBuf),
    /// Ordinary memory that the application provides.
    Bytes(BytesMut),
    /// A range of a [`crate::MemoryRegion`], which is registered with the device once.
    Region(RegionBuf),
}

impl RecvBuf {
    /// Length of the buffer, bytes. A body must fit into it.
    #[inline]
    pub fn len(&self) -> usize {
        self.as_slice().len()
    }

    /// Returns true if the buffer has no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The buffer's bytes.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        match self {
            Self::Pool(buf) => buf,
            Self::Aligned(buf) => buf,
            Self::Bytes(buf) => buf,
            Self::Region(buf) => buf,
        }
    }

    /// The buffer's bytes, writable. Moving the value does not change their address.
    #[inline]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        match self {
            Self::Pool(buf) => buf,
            Self::Aligned(buf) => buf,
            Self::Bytes(buf) => buf,
            Self::Region(buf) => buf,
        }
    }

    /// Shortens the buffer to `len` bytes. Does nothing if it is shorter already.
    pub fn truncate(&mut self, len: usize) {
        match self {
            Self::Pool(buf) => buf.truncate(len),
            Self::Aligned(buf) => buf.truncate(len),
            Self::Bytes(buf) => buf.truncate(len),
            Self::Region(buf) => buf.truncate(len),
        }
    }

    /// The application takes this buffer, which leaves the quota if it is one of a pool.
    pub(crate) fn leave_quota(&mut self) {
        if let Self::Pool(buf) = self {
            buf.taken();
        }
    }

    /// Like [`freeze`](Self::freeze), for the head of a frame whose body is still to come. Until the application takes the
    /// frame, the pool counts the head as part of an unfinished frame.
    pub(crate) fn freeze_unfinished(self) -> Bytes {
        match self {
            Self::Pool(buf) => buf.freeze_unfinished(),
            other => other.freeze(),
        }
    }

    /// Makes the buffer immutable and shared, without copying.
    #[inline]
    pub fn freeze(self) -> Bytes {
        match self {
            Self::Pool(buf) => buf.freeze(),
            Self::Aligned(buf) => Bytes::from_owner(buf),
            Self::Bytes(buf) => buf.freeze(),
            Self::Region(buf) => buf.freeze(),
        }
    }
}

impl std::ops::Deref for RecvBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl AsRef<[u8]> for RecvBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<PoolBuf> for RecvBuf {
    fn from(buf: PoolBuf) -> Self {
        Self::Pool(buf)
    }
}

impl From<AlignedBuf> for RecvBuf {
    fn from(buf: AlignedBuf) -> Self {
        Self::Aligned(buf)
    }
}

impl From<RegionBuf> for RecvBuf {
    fn from(buf: RegionBuf) -> Self {
        Self::Region(buf)
    }
}

impl From<BytesMut> for RecvBuf {
    fn from(buf: BytesMut) -> Self {
        Self::Bytes(buf)
    }
}

/// Does not copy.
impl From<Vec<u8>> for RecvBuf {
    fn from(buf: Vec<u8>) -> Self {
        Self::Bytes(Bytes::from(buf).into())
    }
}

/// Buffers that take one body, one after the other. Dropping the list returns them to their owner, at their full lengths.
#[derive(Debug)]
pub struct RecvList {
    buffers: Vec<RecvBuf>,
    room: usize,
    /// Taken only in `drop`.
    owner: Option<Completion<Vec<RecvBuf>>>,
}

impl RecvList {
    /// Makes a list, and the future that has its buffers when it has been dropped.
    pub fn lend(buffers: Vec<RecvBuf>) -> (Self, ReturnedList) {
        let (owner, outcome) = Completion::new("");
        (Self { room: buffers.iter().map(RecvBuf::len).sum(), buffers, owner: Some(owner) }, ReturnedList(outcome))
    }

    /// Length of all buffers together, bytes.
    pub fn room(&self) -> usize {
        self.room
    }
}

impl Drop for RecvList {
    fn drop(&mut self) {
        if let Some(owner) = self.owner.take() {
            owner.complete(Ok(std::mem::take(&mut self.buffers)));
        }
    }
}

/// The future that [`RecvList::lend`] returns.
#[must_use = "futures do nothing unless awaited"]
pub struct ReturnedList(Arc<Outcome<Vec<RecvBuf>>>);

impl Future for ReturnedList {
    type Output = Vec<RecvBuf>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.waker.register(cx.waker());
        self.0.result.lock().take().map_or(Poll::Pending, |buffers| Poll::Ready(buffers.unwrap_or_default()))
    }
}

/// The memory of a [`Target`].
pub(crate) enum Buffers {
    One(RecvBuf),
    List(RecvList),
}

impl Buffers {
    fn all(&mut self) -> &mut [RecvBuf] {
        match self {
            Self::One(buf) => std::slice::from_mut(buf),
            Self::List(list) => &mut list.buffers,
        }
    }
}

/// The memory for one body, and how much of the body has arrived in it.
pub(crate) struct Target {
    buffers: Buffers,
    len: usize,
    filled: usize,
    /// The buffer that takes the next byte, and how many bytes of the body are in the buffers before it.
    index: usize,
    before: usize,
}

impl Target {
    /// # Errors
    /// Returns the length of `buffers` if a body of `len` bytes does not fit into them.
    pub(crate) fn new(mut buffers: Buffers, len: u64) -> Result<Self, usize> {
        let room = match &buffers {
            Buffers::One(buf) => buf.len(),
            Buffers::List(list) => list.room,
        };
        let len = usize::try_from(len).ok().filter(|len| *len <= room).ok_or(room)?;
        if let Buffers::One(buf) = &mut buffers {
            buf.truncate(len);
        }
        Ok(Self { buffers, len, filled: 0, index: 0, before: 0 })
    }

    /// Length of the body, bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// How many bytes of the body have not arrived.
    pub(crate) fn left(&self) -> usize {
        self.len - self.filled
    }

    /// The memory for the next bytes of the body, but for no more than `most`. No slice is empty.
    pub(crate) fn missing(&mut self, most: usize) -> impl Iterator<Item = &mut [u8]> {
        let (mut skipped, mut left) = (self.filled - self.before, most.min(self.left()));
        let slices = self.buffers.all()[self.index..].iter_mut().map_while(move |buf| {
            let rest = &mut buf.as_mut_slice()[std::mem::take(&mut skipped)..];
            let (len, is_needed) = (rest.len().min(left), left > 0);
            left -= len;
            is_needed.then_some(&mut rest[..len])
        });
        slices.filter(|slice| !slice.is_empty())
    }

    /// Counts bytes that were written to the [missing](Self::missing) memory.
    pub(crate) fn advance(&mut self, len: usize) {
        self.filled += len;
        for buf in &self.buffers.all()[self.index..] {
            if self.before + buf.len() > self.filled {
                break;
            }
            (self.index, self.before) = (self.index + 1, self.before + buf.len());
        }
    }

    /// Takes the next bytes of the body, and returns how many of `bytes` belong to it.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> usize {
        let mut taken = 0;
        for slice in self.missing(bytes.len()) {
            slice.copy_from_slice(&bytes[taken..][..slice.len()]);
            taken += slice.len();
        }
        self.advance(taken);
        taken
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(self.buffers, Buffers::List(_))
    }

    /// The buffer, unless this is a list. That returns to its owner.
    pub(crate) fn into_buffer(self) -> Option<RecvBuf> {
        if let Buffers::One(buf) = self.buffers { Some(buf) } else { None }
    }
}

/// For a body that is as long as the buffer.
impl From<RecvBuf> for Target {
    fn from(buf: RecvBuf) -> Self {
        Self { len: buf.len(), buffers: Buffers::One(buf), filled: 0, index: 0, before: 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(12), ..ProptestConfig::default() })]

        #[test]
        fn a_body_fills_a_list_however_it_is_cut(lengths in vec(0..9_usize, 0..12), body in vec(1..=255_u8, 0..40), step in 1..20_usize) {
            let (list, mut returned) = RecvList::lend(lengths.iter().map(|len| vec![0; *len].into()).collect());
            let (mut expected, cx) = (vec![0; list.room()], &mut Context::from_waker(Waker::noop()));
            match Target::new(Buffers::List(list), body.len() as u64) {
                Err(room) => prop_assert!(room == expected.len() && room < body.len()),
                Ok(mut target) => {
                    for bytes in [&body[..], &[255; 3]].concat().chunks(step) {
                        let left = target.left();
                        prop_assert_eq!(target.write(bytes), bytes.len().min(left));
                    }
                    prop_assert!(target.left() == 0 && Pin::new(&mut returned).poll(cx).is_pending());
                    expected[..body.len()].copy_from_slice(&body);
                }
            }
            let Poll::Ready(buffers) = Pin::new(&mut returned).poll(cx) else { panic!("the list was dropped") };
            prop_assert_eq!(buffers.iter().map(RecvBuf::len).collect::<Vec<_>>(), lengths);
            prop_assert_eq!(buffers.iter().map(RecvBuf::as_slice).collect::<Vec<_>>().concat(), expected);
        }
    }
}
