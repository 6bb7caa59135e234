//! What the counter and the permits are made of. Their loom models put other types here.

pub(super) use std::sync::atomic::AtomicU64;
pub(super) use std::sync::{Mutex, MutexGuard};

pub(super) use tokio::sync::Notify;
