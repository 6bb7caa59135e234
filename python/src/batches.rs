//! The batches of a call in pieces over UCX, and the planner that receives them into pinned memory.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::Mutex,
};

use pyo3::prelude::*;
use ucrpc::{
    MemoryRegion,
    raw::{
        __private::{
            BatchControl,
            wire::{Step, parse},
        },
        wire::Limits,
    },
    transport::{__private::PerProcess, Announcement, ConnectionConfig, Planner, RecvPlan},
};

use crate::lock::lock;

pub(crate) const BATCH: usize = BatchControl::BATCH;

/// The slots for the batches with each key.
static DESTINATIONS: PerProcess<Mutex<HashMap<i64, MemoryRegion>>> = PerProcess::new(Mutex::default);

/// The settings for the connections of all channels and servers.
pub(crate) fn connection_config() -> ConnectionConfig {
    ConnectionConfig::default().planner(IntoSlots)
}

struct IntoSlots;

impl Planner for IntoSlots {
    fn is_idle(&self) -> bool {
        true
    }

    /// A batch that finds no free slot costs a copy.
    fn plan(&self, announced: &Announcement<'_>) -> RecvPlan {
        let slots = key_in(announced).and_then(|key| lock(DESTINATIONS.get()).get(&key).cloned());
        let slot = slots.and_then(|slots| slots.try_alloc(BATCH).ok());
        slot.map_or(RecvPlan::Pool, |slot| RecvPlan::Into(slot.into()))
    }
}

fn key_in(announced: &Announcement<'_>) -> Option<i64> {
    if !announced.head.starts_with(b"STRM") || announced.body_len > BATCH as u64 {
        return None;
    }
    let Ok(Step::Strm(frame)) = parse(announced.head, &Limits::DEFAULT) else { return None };
    frame.meta.consumed_size
}

/// A [`BatchControl`] with its key.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Batches {
    control: BatchControl,
    /// A planner does not know the connection of a frame, so other peers must not be able to guess this.
    key: i64,
}

impl Batches {
    pub(crate) fn new(control: BatchControl) -> Self {
        Self { control, key: (RandomState::new().hash_one(()) >> 1).cast_signed() }
    }

    pub(crate) fn receive_into(&self, slots: MemoryRegion) {
        lock(DESTINATIONS.get()).insert(self.key, slots);
    }
}

#[pymethods]
impl Batches {
    #[getter]
    fn connection(&self) -> Option<usize> {
        self.control.connection()
    }

    fn want(&self) {
        self.control.want();
    }

    fn hold(&self) {
        self.control.hold();
    }

    fn release(&self, offers: bool) {
        self.control.release(offers.then_some(self.key));
    }

    /// Lets further batches arrive in the dispatcher's pool.
    fn leave_slots(&self) {
        lock(DESTINATIONS.get()).remove(&self.key);
    }
}
