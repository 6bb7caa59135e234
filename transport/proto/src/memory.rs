//! The bookkeeping of buffers and boxes.
//!
//! `pinning` decides where the pool's buffers lie and which regions are pinned for RDMA, and cuts buffers from `free_ranges`. Apart from
//! those, each thread's `free_list` lets small boxes reuse the memory of earlier ones.

#[allow(unsafe_code, reason = "memory that is used again")]
pub(crate) mod free_list;
pub(crate) mod free_ranges;
pub(crate) mod pinning;
