//! Buffers that callers supplied for the attachments of their responses.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use prost::Message;
use ucrpc_transport::{Announcement, Planner, RecvBuf, RecvPlan, keep, lock::Mutex};

use super::call::{Call, RawCaller};
use crate::Status;
use crate::call::{BufferList, Response};
use crate::wire::{Limits, Step, parse};

impl<C: RawCaller, Req: Message, Resp: Message + Default> Call<C, Req, Resp> {
    /// Makes the call, and receives the response's attachment into a list of buffers, which are filled one after the other.
    /// That takes one copy, however many there are.
    ///
    /// Returns the response without its attachment, and all buffers, each shortened to the bytes that it got.
    ///
    /// # Errors
    ///
    /// Those of the call, and [`Code::EMSGSIZE`](crate::Code::EMSGSIZE) if the attachment is longer than all buffers together.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call. The buffers are freed when nothing writes to them any more, as after an error.
    pub async fn receive_into_list(
        self,
        buffers: Vec<impl Into<RecvBuf>>,
    ) -> Result<(Response<Resp>, Vec<RecvBuf>), Status> {
        let list = BufferList::new(buffers);
        let mut response = self.await?;
        let attachment = std::mem::take(&mut response.raw.attachment);
        Ok((response, list.cut_to(attachment.len())?.fill(&attachment)))
    }
}

/// The buffers that wait for attachments on one connection, by correlation id.
///
/// At any time a buffer belongs to this map, to the transport or to its call: to whoever took it out of the map under
/// the lock. So if a call is dropped while its attachment arrives, the buffer stays with the transport.
pub(super) struct ReceiveBuffers {
    waiting: Mutex<HashMap<i64, RecvBuf>>,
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

    fn lock(&self) -> MutexGuard<'_, HashMap<i64, RecvBuf>> {
        self.waiting.lock()
    }

    pub(super) fn put(&self, id: i64, buf: RecvBuf) {
        let mut waiting = self.lock();
        waiting.insert(id, buf);
        self.count.store(waiting.len(), Ordering::Release);
    }

    /// Takes back a buffer that nothing arrived for.
    pub(super) fn take(&self, id: i64) -> Option<RecvBuf> {
        self.take_if(id, |_| true)
    }

    fn take_if(&self, id: i64, wanted: impl FnOnce(&RecvBuf) -> bool) -> Option<RecvBuf> {
        let mut waiting = self.lock();
        if !wanted(waiting.get(&id)?) {
            return None;
        }
        let found = waiting.remove(&id);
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
        match self.take_if(id, |buf| buf.len() >= attachment.len()) {
            Some(mut buf) => {
                buf.truncate(attachment.len());
                buf.as_mut_slice().copy_from_slice(&attachment);
                buf.freeze()
            }
            None => attachment,
        }
    }

    fn find(&self, announced: &Announcement<'_>) -> Option<RecvBuf> {
        let Ok(Step::Prpc(prpc)) = parse(announced.head, &self.limits) else { return None };
        // Here the body is the message, which never goes into a caller's buffer.
        if prpc.meta.response.is_none() || u64::from(prpc.layout.body_len) != announced.body_len {
            return None;
        }
        // A small part of its frame would be copied out of the buffer again. `copy_in` puts it there after that.
        let len = prpc.layout.body_len as usize;
        if !keep::is_shared(len, announced.head.len() + len) {
            return None;
        }
        self.take_if(prpc.meta.correlation_id, |buf| buf.len() as u64 >= announced.body_len)
    }
}

impl Planner for ReceiveBuffers {
    fn is_idle(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0 && self.otherwise.as_ref().is_none_or(|planner| planner.is_idle())
    }

    fn plan(&self, announced: &Announcement<'_>) -> RecvPlan {
        let found = if self.count.load(Ordering::Acquire) == 0 { None } else { self.find(announced) };
        match (found, &self.otherwise) {
            (Some(buf), _) => RecvPlan::Into(buf),
            (None, Some(planner)) => planner.plan(announced),
            (None, None) => RecvPlan::Pool,
        }
    }
}
