//! Uses each public item of `ucrpc_transport` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

pub fn fields_of_dispatcherconfig(this: &ucrpc_transport::DispatcherConfig) {
    let _: &String = &this.name; let _: &ucrpc_transport::WaitPolicy = &this.wait; let _: &Option<usize> = &this.pin; let _: &i32 = &this.nice; let _: &usize = &this.stack_size; let _: &bool = &this.ucx; let _: &bool = &this.shared_memory; let _: &ucrpc_transport::Lanes = &this.lanes; let _: &bool = &this.short_rdma_queues; let _: &Option<ucrpc_transport::ClusterKey> = &this.key; let _: &ucrpc_transport::PoolConfig = &this.pool; let _: &usize = &this.turn_bytes; let _: &usize = &this.turn_frames; let _: &Duration = &this.detector; let _: &usize = &this.max_connections; let _: &bool = &this.lends;
}
pub fn dispatcherconfig_short_rdma_queues(this: ucrpc_transport::DispatcherConfig, short_rdma_queues: bool) -> ucrpc_transport::DispatcherConfig { ucrpc_transport::DispatcherConfig::short_rdma_queues(this, short_rdma_queues) }
pub fn fields_of_dispatcherstats(this: &ucrpc_transport::DispatcherStats) {
    let _: &u64 = &this.connections; let _: &u64 = &this.handshakes; let _: &u64 = &this.listeners; let _: &u64 = &this.sources; let _: &u64 = &this.timers; let _: &u64 = &this.tasks; let _: &u64 = &this.panics; let _: &u64 = &this.ucx_inflight; let _: &u64 = &this.ucx_stuck_transfers; let _: &u64 = &this.ucx_held; let _: &u64 = &this.ucx_endpoints; let _: &u64 = &this.ucx_parked_workers; let _: &u64 = &this.ucx_blocked_workers; let _: &u64 = &this.turns; let _: &u64 = &this.turns_with_work; let _: &u64 = &this.spin_hits; let _: &u64 = &this.arms; let _: &u64 = &this.arm_queue_busy; let _: &u64 = &this.arm_ucx_busy; let _: &u64 = &this.arm_progress_found; let _: &u64 = &this.arm_edge_ready; let _: &u64 = &this.commit_refused; let _: &u64 = &this.sleeps; let _: &u64 = &this.wakes_by_io; let _: &u64 = &this.wakes_by_ucx; let _: &u64 = &this.wakes_by_waker; let _: &u64 = &this.wakes_by_timer; let _: &u64 = &this.detector_timeouts; let _: &u64 = &this.wake_detector_hits; let _: &u64 = &this.opened_ucx; let _: &u64 = &this.opened_tcp; let _: &u64 = &this.opened_unix; let _: &u64 = &this.opened_shm; let _: &u64 = &this.opened_mem; let _: &u64 = &this.fallbacks; let _: &u64 = &this.handshakes_failed; let _: &u64 = &this.failed; let _: &u64 = &this.unfinished_frames; let _: &u64 = &this.gave_way; let _: &u64 = &this.stale_messages; let _: &u64 = &this.refused_bodies; let _: &u64 = &this.accept_pauses;
}
