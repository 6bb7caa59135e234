//! The state of one dispatcher, except its tasks. A panic ends only the connection that was being served.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::{
    Error, ErrorKind,
    driver::{conn::Conn, listening::Listening},
    event::{poller::Key, table::Table},
    link::io::Io,
    shared::{
        listener::{CmListen, ListenReply},
        panics::note,
    },
};

/// The state of one dispatcher, except its tasks.
pub(crate) struct Core {
    pub(crate) io: Io,
    pub(crate) conns: Table<Conn>,
    pub(crate) listeners: Table<Listening>,
    /// Listeners for `ucx+cm://` that wait for a UCX worker.
    pub(crate) unstarted: Vec<(Box<CmListen>, ListenReply)>,
    pub(crate) ring: crate::queue::RingReceiver<u64>,
}

/// How often to try to end a connection if the application's code panics each time. More attempts would indicate a bug
/// of ours.
const TRIES_TO_END: usize = 4;

impl Core {
    /// Runs `step` for a connection. If it panics, the connection ends.
    #[inline]
    pub(crate) fn guarded<R>(&mut self, key: Key, step: impl FnOnce(&mut Self) -> R) -> Option<R> {
        match catch_unwind(AssertUnwindSafe(|| step(self))) {
            Ok(result) => Some(result),
            Err(panic) => {
                self.end_after_panic(key, panic);
                None
            }
        }
    }

    #[cold]
    fn end_after_panic(&mut self, key: Key, mut panic: Box<dyn Any + Send>) {
        self.io.restore_scratch();
        for _ in 0..TRIES_TO_END {
            note(&self.io.shared.counters, "code that a connection called", &*panic);
            let error =
                Error::new(ErrorKind::Invalid, "the application's code panicked while handling this connection");
            match catch_unwind(AssertUnwindSafe(|| self.end(key, error))) {
                Ok(()) => return,
                Err(another) => panic = another,
            }
        }
        std::panic::resume_unwind(panic);
    }
}
