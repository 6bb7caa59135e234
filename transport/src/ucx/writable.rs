//! Has another thread register the pool's memory that a fetch is about to use, so that the dispatcher need not.

use super::{registry::COPIED_UP_TO, window::Window, worker::Worker};
use crate::{
    buffer::RecvBuf,
    memory::{Pool, PoolBuf, Preparation},
};

/// A fetch's wait for the registration of a region.
pub(crate) struct FetchWait {
    preparation: Preparation,
    /// Keeps other fetches from counting on the same memory for their copies.
    _staging: Option<PoolBuf>,
}

impl FetchWait {
    pub(crate) fn is_over(&self) -> bool {
        self.preparation.is_done()
    }

    /// Returns the buffer for a copy to the pool, where the fetch finds it. The fetch must start before the result is dropped.
    pub(crate) fn finish(self) -> Preparation {
        self.preparation
    }
}

impl Worker {
    /// Prepares a buffer of the pool as a target. If there is a wait, the function that `waker` makes is called at its end.
    pub(crate) fn prepare_target<W: FnOnce() + Send + 'static>(
        &self,
        buf: &PoolBuf,
        waker: impl FnOnce() -> W,
    ) -> Option<FetchWait> {
        Some(FetchWait { preparation: buf.prepare(self.context().registry()?, waker)?, _staging: None })
    }

    /// Does the same for the buffer through which [`fetch`](Self::fetch) will copy `len` bytes into any other target.
    #[inline]
    pub(crate) fn prepare_copy<W: FnOnce() + Send + 'static>(
        &self,
        buf: &RecvBuf,
        len: usize,
        waker: impl FnOnce() -> W,
    ) -> Option<FetchWait> {
        // A region is nearly always registered, and a look at it would cost each block a lock.
        if matches!(buf, RecvBuf::Pool(_)) || buf.is_region() || !(1..=COPIED_UP_TO).contains(&len) {
            return None;
        }
        if self.context().registry()?.in_adopted_region(buf.get(..len)?).is_some() {
            return None;
        }
        self.prepare_staging(self.pool.as_ref()?.get_for_staging(len)?, waker)
    }

    /// Does the same for [`fetch_window`](Self::fetch_window).
    pub(crate) fn prepare_window<W: FnOnce() + Send + 'static>(
        &self,
        window: &mut Window,
        waker: impl FnOnce() -> W,
    ) -> Option<FetchWait> {
        let registry = self.context().registry()?;
        match window.contiguous() {
            Some(memory) if registry.in_adopted_region(memory).is_some() => None,
            Some(memory) if Pool::has(memory) => {
                Some(FetchWait { preparation: Pool::prepare_to_receive(memory, registry, waker)?, _staging: None })
            }
            _ => self.prepare_staging(self.pool.as_ref()?.get_for_staging(window.len())?, waker),
        }
    }

    fn prepare_staging<W: FnOnce() + Send + 'static>(
        &self,
        buf: PoolBuf,
        waker: impl FnOnce() -> W,
    ) -> Option<FetchWait> {
        // Unlike targets, such buffers are no sign of a store that grows.
        Some(FetchWait { preparation: buf.prepare_to_send(self.context().registry()?, waker)?, _staging: Some(buf) })
    }
}
