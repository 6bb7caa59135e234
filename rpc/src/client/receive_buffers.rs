//! Buffers that callers supplied for the attachments of their responses.

use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use prost::Message;
use rustc_hash::FxHashMap;
use ucrpc_transport::{
    __private::{Mutex, keep},
    Announcement, Planner, RecvBuf, RecvPlan,
};

use super::call::{Call, RawCaller};
use crate::Status;
use crate::call::{RecvLoan, Response, ResponseMemory, SharedList};
use crate::wire::{Limits, PlainResponse, PrpcHead, Step, parse};

impl<C: RawCaller, Req: Message, Resp: Message + Default> Call<C, Req, Resp> {
    /// Makes the call, and receives the response's attachment into a list of buffers, which are filled one after the other.
    /// Their number does not add copies. They need not come from a region, and a list counts as one attachment for all limits.
    ///
    /// Returns the response without its attachment, and all buffers, each shortened to the bytes that it got. Interceptors and
    /// layers may see the response without its attachment, too.
    ///
    /// # Copies
    ///
    /// | transport | sending a list | receiving into a list |
    /// |---|---|---|
    /// | RDMA | A large piece in a region or in the pool is read in place. Other pieces are copied once, into registered buffers of about 256 KiB. | A large piece that falls into one buffer of a region arrives there directly. Everything else is copied once. |
    /// | TCP, Unix sockets | Vectored writes. Only pieces of up to 512 bytes, and frames of up to 4 KiB, are copied first. | Vectored reads. |
    /// | shared memory | One copy into shared memory. | One copy out of it. |
    ///
    /// Over RDMA, a piece is large from 64 KiB on, and each large piece has a rendezvous of its own. If all pieces together have
    /// at most 256 KiB, the sender copies them into one buffer, even the large ones.
    /// UCX's other transports work in the same way, but a piece is large there only from their
    /// rendezvous threshold on, or from 256 KiB if that is less.
    ///
    /// The dispatcher makes these copies. One contiguous attachment that arrives in a list over UCX is copied in one go, during
    /// which the dispatcher's other connections wait.
    ///
    /// In these cases, the attachment arrives in ucrpc's memory first, and is copied into the list from there:
    ///
    /// - It is so short that it arrives together with its message.
    /// - The response has a checksum or a compressed message, or the channel speaks gRPC.
    /// - The response to another attempt of the call has taken the list.
    ///
    /// # Errors
    ///
    /// Those of the call, and [`Code::EMSGSIZE`](crate::Code::EMSGSIZE) if the attachment is longer than all buffers together.
    /// If the response to another attempt of the call has begun to arrive in the buffers, this waits for them until the deadline.
    /// So if a server is paused in the middle of its response, the call fails at its deadline, even if a hedged request or a retry
    /// has been answered.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call. The buffers are freed when nothing writes to them any more, as after an error.
    pub async fn receive_into_list(
        mut self,
        buffers: Vec<impl Into<RecvBuf>>,
    ) -> Result<(Response<Resp>, Vec<RecvBuf>), Status> {
        let (list, returned) = SharedList::new(buffers.into_iter().map(Into::into).collect());
        self.options.receive_into_list = Some(list.clone());
        let mut response = self.await?;
        let (attachment, listed) = (std::mem::take(&mut response.raw.attachment), response.raw.listed as usize);
        Ok((response, list.finish(returned, attachment, listed).await?))
    }

    /// Receives the response's attachment into buffers that their owner can take back at any time. Pass the response to
    /// [`RecvLoan::finish`] to get them with the attachment.
    pub fn receive_into_loan(mut self, loan: &RecvLoan) -> Self {
        loan.lend_to(&mut self.options);
        self
    }
}

/// The buffers that wait for attachments on one connection, by correlation id.
///
/// At any time a buffer belongs to this map, to the transport or to its call: to whoever took it out of the map under
/// the lock. So if a call is dropped while its attachment arrives, the buffer stays with the transport.
pub(super) struct ReceiveBuffers {
    waiting: Mutex<FxHashMap<i64, ResponseMemory>>,
    /// Entries of the map. Usually there are none, and reading this is enough.
    count: AtomicUsize,
    limits: Limits,
    /// The application's own planner. It decides about everything else.
    otherwise: Option<Arc<dyn Planner>>,
}

impl ReceiveBuffers {
    pub(super) fn new(limits: Limits, otherwise: Option<Arc<dyn Planner>>) -> Arc<Self> {
        Arc::new(Self { waiting: Mutex::default(), count: AtomicUsize::new(0), limits, otherwise })
    }

    fn lock(&self) -> MutexGuard<'_, FxHashMap<i64, ResponseMemory>> {
        self.waiting.lock()
    }

    pub(super) fn put(&self, id: i64, memory: ResponseMemory) {
        let mut waiting = self.lock();
        waiting.insert(id, memory);
        self.count.store(waiting.len(), Ordering::Release);
    }

    /// Takes back a buffer that nothing arrived for.
    pub(super) fn take(&self, id: i64) -> Option<ResponseMemory> {
        self.take_if(id, |_| true)
    }

    fn take_if(&self, id: i64, wanted: impl FnOnce(&ResponseMemory) -> bool) -> Option<ResponseMemory> {
        let mut waiting = self.lock();
        let Entry::Occupied(entry) = waiting.entry(id) else { return None };
        let found = wanted(entry.get()).then(|| entry.remove());
        self.count.store(waiting.len(), Ordering::Release);
        found
    }

    /// Copies a short attachment, which came inside a head, into its caller's buffer.
    #[inline]
    pub(super) fn copy_in(&self, id: i64, attachment: Bytes) -> Bytes {
        if attachment.is_empty() || self.count.load(Ordering::Acquire) == 0 {
            attachment
        } else {
            self.copy(id, attachment)
        }
    }

    fn copy(&self, id: i64, attachment: Bytes) -> Bytes {
        match self.take_if(id, |memory| matches!(memory, ResponseMemory::Buffer(buf) if buf.len() >= attachment.len()))
        {
            Some(ResponseMemory::Buffer(mut buf)) => {
                buf.truncate(attachment.len());
                buf.as_mut_slice().copy_from_slice(&attachment);
                buf.freeze()
            }
            _ => attachment,
        }
    }

    fn find(&self, announced: &Announcement<'_>) -> Option<RecvPlan> {
        let (id, len, is_packed) = match PlainResponse::decode(announced.head, announced.body_len, &self.limits) {
            Some(plain) => (plain.correlation_id, announced.body_len, false),
            None => {
                let Ok(Step::Prpc(PrpcHead { meta, layout })) = parse(announced.head, &self.limits) else {
                    return None;
                };
                meta.response?;
                let is_packed = meta.compress_type != 0 || meta.checksum_type != 0 || meta.request.is_some();
                (meta.correlation_id, layout.body_len.into(), is_packed)
            }
        };
        // Here the body is the message, which never goes into a caller's buffer.
        if len != announced.body_len {
            return None;
        }

        let len = len as usize;
        let suits = |memory: &ResponseMemory| match memory {
            // A small part of its frame would be copied out of the buffer again. `copy_in` puts it there after that.
            ResponseMemory::Buffer(buf) => buf.len() >= len && keep::is_shared(len, announced.head.len() + len),
            // The caller unpacks a response with compression or a checksum, and needs its attachment in one piece.
            ResponseMemory::List(_) => !is_packed,
        };
        match self.take_if(id, suits)? {
            ResponseMemory::Buffer(buf) => Some(RecvPlan::Into(buf)),
            ResponseMemory::List(list) => list.take(len).map(RecvPlan::IntoList),
        }
    }
}

impl Planner for ReceiveBuffers {
    fn is_idle(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0 && self.otherwise.as_ref().is_none_or(|planner| planner.is_idle())
    }

    fn plan(&self, announced: &Announcement<'_>) -> RecvPlan {
        let found = if self.count.load(Ordering::Acquire) == 0 { None } else { self.find(announced) };
        match (found, &self.otherwise) {
            (Some(plan), _) => plan,
            (None, Some(planner)) => planner.plan(announced),
            (None, None) => RecvPlan::Pool,
        }
    }
}
