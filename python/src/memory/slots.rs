//! Memory that torch has pinned for a device, and that is also registered for RDMA. Each of its slots takes one batch.

use std::{sync::Mutex, time::Duration};

use pyo3::prelude::*;
use ucrpc::{MemoryRegion, RegionBuf, transport::__private::wait_for_registrations};

use super::export::Writable;
use crate::{
    batches::{BATCH, Batches},
    errors::invalid,
    lock::lock,
    op::Op,
    stream::{Receiver, unless_replied},
    unread::Unread,
};

/// New slots wait this long for their registration, which may be queued behind that of a much larger region.
const MAX_REGISTRATION: Duration = Duration::from_secs(1);

/// A slot is free again when its transfer has ended and its batch is dropped, whatever has become of the call.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Slots {
    region: MemoryRegion,
}

#[pymethods]
impl Slots {
    /// Python may write to this memory only in a [`Slot`] that it has. This blocks while the memory is registered, because the
    /// first batches would otherwise be copied in small fragments.
    #[new]
    fn new(memory: &Bound<'_, PyAny>) -> PyResult<Self> {
        let region = MemoryRegion::from_owner(Writable::new(memory)?);
        memory.py().detach(|| wait_for_registrations(MAX_REGISTRATION));
        Ok(Self { region })
    }

    #[getter]
    fn are_free(&self) -> bool {
        self.region.try_take(0..self.region.size()).is_ok()
    }

    /// Waits for a free slot. Gives `None` as soon as `replies` has something to read.
    fn take(&self, replies: Option<&Receiver>) -> Op {
        let region = self.region.clone();
        let taking = async move {
            let buffer = region.alloc(BATCH).await?;
            let offset = region.offset_of(&buffer).expect("a region contains its buffers");
            Ok(Some(Slot { offset, buffer: Mutex::new(Some(buffer)) }))
        };
        unless_replied(replies, taking).light(true)
    }

    /// Lets these batches arrive here, until `Batches.leave_slots`, which must follow.
    fn receive(&self, batches: &Batches) {
        batches.receive_into(self.region.clone());
    }

    /// Where a batch lies, if it has arrived in a slot.
    fn offset_of(&self, batch: &Unread) -> Option<usize> {
        self.region.offset_of(lock(&batch.0).only_piece()?)
    }
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Slot {
    #[pyo3(get)]
    offset: usize,
    buffer: Mutex<Option<RegionBuf>>,
}

#[pymethods]
impl Slot {
    /// Makes a batch of its first bytes, which then owns the slot.
    fn freeze(&self, len: usize) -> PyResult<Unread> {
        let mut buffer = lock(&self.buffer).take().ok_or_else(|| invalid("the slot was given away"))?;
        buffer.truncate(len);
        Ok(Unread::of(buffer.freeze()))
    }

    fn release(&self) {
        lock(&self.buffer).take();
    }
}
