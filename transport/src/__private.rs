//! What ucrpc's other crates need from this one. It is not an API: any release may change or remove it.

pub use crate::growing::Growing;
use crate::{Dispatcher, DispatcherConfig, Listener, Pool, Result};

/// Starts a dispatcher that takes its buffers from `pool`, within that pool's quotas.
///
/// # Errors
/// As [`Dispatcher::spawn`].
pub fn spawn_with_pool(config: DispatcherConfig, pool: &Pool) -> Result<Dispatcher> {
    Dispatcher::spawn_with(config, Some(pool.clone()))
}

/// The pools of these dispatchers, each once.
pub fn pools(dispatchers: &[Dispatcher]) -> impl Iterator<Item = &Pool> {
    let is_first = |at: &usize| !dispatchers[..*at].iter().any(|earlier| earlier.pool().is(dispatchers[*at].pool()));
    (0..dispatchers.len()).filter(is_first).map(|at| dispatchers[at].pool())
}

/// Lets a listener ask for another dispatcher when each of its own has a connection. `more` gets the number that it has.
pub fn grow_with(listener: &Listener, more: impl Fn(usize) -> Option<Dispatcher> + Send + Sync + 'static) {
    listener.grow_with(Box::new(move |count| more(count).map(|dispatcher| dispatcher.shared)));
}

/// How many dispatchers can certainly have a UCX worker within the limit of locked memory. `None` if that is no concern.
pub fn max_ucx_dispatchers() -> Option<usize> {
    crate::ucx::workers_that_fit()
}
