//! What the queue is made of. Its loom model puts other types here.

pub(super) use std::sync::{Arc, Condvar, Mutex, MutexGuard};
