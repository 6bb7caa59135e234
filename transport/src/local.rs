//! A dispatcher that the application's own thread drives.

use std::{fmt, future::Future};

use crate::{Dispatcher, DispatcherConfig, Result, driver::run::Runner, memory::fork::Resident};

/// A dispatcher that runs on the caller's thread, in [`LocalDispatcher::block_on`]. So a call involves no other thread.
///
/// ```
/// use ucrpc_transport::{Address, ConnectionConfig, DispatcherConfig, ListenConfig, LocalDispatcher};
///
/// let local = LocalDispatcher::new(DispatcherConfig::default())?;
/// let dispatcher = local.handle();
/// let echo = local.block_on(async {
///     let address: Address = "mem://local-dispatcher-example".parse()?;
///     let mut listener = dispatcher.listen(&address, ListenConfig::default())?;
///     let client = dispatcher.connect(&address, ConnectionConfig::default()).into_connection();
///     client.try_send(&b"hello"[..])?;
///     let mut server = listener.accept().await?;
///     server.recv().await
/// })?;
/// assert_eq!(echo.head, "hello");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct LocalDispatcher {
    runner: Runner,
    _resident: Resident,
}

impl LocalDispatcher {
    /// Makes a dispatcher for this thread. If the configuration names a CPU, this thread is pinned to it.
    ///
    /// # Errors
    /// If descriptors have run out, or if the CPU to pin to does not exist.
    pub fn new(config: DispatcherConfig) -> Result<Self> {
        Ok(Self { runner: Runner::new(config, None)?, _resident: Resident::new() })
    }

    /// A handle for any thread.
    pub fn handle(&self) -> Dispatcher {
        Dispatcher { shared: self.runner.shared().clone() }
    }

    /// Runs the dispatcher on this thread until `future` is ready.
    ///
    /// # Panics
    /// If a dispatcher already runs on this thread, or if `future` panics. The dispatcher can be used again after that.
    /// A panic in a local task ends only that task.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runner.block_on(future)
    }

    /// Runs the dispatcher inside tokio, on a `LocalSet` or a current-thread runtime, until `future` is ready. tokio
    /// watches the dispatcher's descriptor, so both share one thread. The dispatcher always waits as with
    /// [`WaitPolicy::Event`](crate::WaitPolicy::Event).
    ///
    /// # Errors
    /// If tokio cannot watch the dispatcher's descriptor.
    ///
    /// # Panics
    /// Outside a tokio runtime with I/O and time enabled.
    ///
    /// # Cancel safety
    /// Dropping the future pauses the dispatcher. It can be run again.
    pub async fn run_on_tokio<F: Future>(&self, future: F) -> Result<F::Output> {
        crate::driver::tokio::run(&self.runner, future).await
    }

    #[cfg(test)]
    pub(crate) fn runner(&self) -> &Runner {
        &self.runner
    }
}

impl fmt::Debug for LocalDispatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LocalDispatcher").field(&self.handle()).finish()
    }
}
