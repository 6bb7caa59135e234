//! What the counter is made of. Its loom model puts other types here.

pub(super) use std::sync::atomic::AtomicU64;

pub(super) use tokio::sync::Notify;
