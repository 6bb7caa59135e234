//! A TLS handshake, and the thread that computes it.
//!
//! Signatures take up to a millisecond, so a burst of new clients would hold up all calls of a dispatcher. The socket stays with
//! its dispatcher, and so do the deadline and the limits of the opening. Only the session goes to the thread, for one step at a
//! time. The thread's queue therefore has at most one step for each opening.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering},
};

use crate::{
    Error, ErrorKind, Result,
    blocking::BlockingPool,
    link::core::ConnCore,
    lock::Mutex,
    memory::per_process::PerProcess,
    shared::command::Command,
    tcp::Stream,
    tls::{Counters, Established, Session},
};

static POOL: PerProcess<BlockingPool> = PerProcess::new(|| BlockingPool::with_one_thread("ucrpc-tls"));

/// A session after a step, with the result of the handshake if that was the last step.
type Stepped = Result<(Box<dyn Session>, Option<Established>)>;

pub(crate) struct Handshake {
    /// Empty while the thread has the session.
    stepped: Arc<Mutex<Option<Stepped>>>,
    /// A server's counters, until the handshake is counted.
    counters: Option<Arc<Counters>>,
}

impl Handshake {
    /// The thread calls `session`, because that may read files.
    pub(super) fn begin(
        core: &ConnCore,
        socket: &Arc<Stream>,
        counters: Option<Arc<Counters>>,
        session: impl FnOnce() -> Result<Box<dyn Session>> + Send + 'static,
    ) -> Result<Self> {
        let handshake = Self { stepped: Arc::default(), counters };
        handshake.step(core, socket, session)?;
        Ok(handshake)
    }

    /// Whether [`Self::poll`] would get further.
    pub(super) fn has_news(&self, socket: &Stream) -> bool {
        match &*self.stepped.lock() {
            None => false,
            Some(Ok((_, None))) => socket.has_data(),
            Some(_) => true,
        }
    }

    /// Goes on after an edge of the socket, or a step of the thread. Returns the session when the handshake is done.
    pub(super) fn poll(
        &mut self,
        core: &ConnCore,
        socket: &Arc<Stream>,
    ) -> Result<Option<(Box<dyn Session>, Established)>> {
        let Some((mut session, established)) = self.stepped.lock().take().transpose()? else { return Ok(None) };
        if let Some(established) = established {
            if let Some(counters) = self.counters.take() {
                counters.accepted.fetch_add(1, Ordering::Relaxed);
            }
            return Ok(Some((session, established)));
        }
        // Edges during a step are ignored, so this looks at the socket itself. The next step reports an error.
        if session.flush(&**socket).is_err() || socket.has_data() {
            self.step(core, socket, move || Ok(session))?;
        } else {
            *self.stepped.lock() = Some(Ok((session, None)));
        }
        Ok(None)
    }

    fn step(
        &self,
        core: &ConnCore,
        socket: &Arc<Stream>,
        session: impl FnOnce() -> Result<Box<dyn Session>> + Send + 'static,
    ) -> Result<()> {
        let (socket, stepped) = (Arc::downgrade(socket), self.stepped.clone());
        let (dispatcher, connection) = (core.shared.dispatcher.clone(), core.key);
        let spawned = POOL.get().spawn(move || {
            // The opening may have ended meanwhile.
            let Some(socket) = socket.upgrade() else { return };
            // This drops the socket, which the dispatcher needs for itself as soon as it sees the result.
            let step = move || {
                let mut session = session()?;
                session.handshake(&*socket).map(|established| (session, established))
            };
            let panicked = |_| Err(Error::new(ErrorKind::System, "TLS: the handshake panicked"));
            let result = catch_unwind(AssertUnwindSafe(step)).unwrap_or_else(panicked);
            *stepped.lock() = Some(result);
            dispatcher.command(Command::Handshake { connection });
        });
        spawned.map_err(|refused| Error::from_io("starting the thread for TLS", &refused.error))
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        if let Some(counters) = &self.counters {
            counters.failed.fetch_add(1, Ordering::Relaxed);
        }
    }
}
