//! Servers and channels within one process, for tests of services and their clients. They need no sockets or ports.

mod paused;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use self::paused::{PausedClock, PausedTimer};
use crate::client::{Channel, ChannelBuilder};
use crate::server::{ServeError, Server, ServerBuilder};

/// An unused address within this process.
pub fn address() -> ucrpc_transport::Address {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    ucrpc_transport::Address::Mem(format!("ucrpc-testing-{}", NEXT.fetch_add(1, Ordering::Relaxed)))
}

/// Starts a server in memory, and a channel to it. Both run on the process's dispatchers by default.
///
/// Under `#[tokio::test(start_paused = true)]`, or after `tokio::time::pause()`, they follow tokio's clock. It stands still while
/// a call is on its way or a handler works. Timeouts that the test sets and pauses before retries run on it. The default
/// timeout of 5 s, hedges and the server's own timers keep real time. For this, leave out `on` in both builders, and enable
/// the runtime's I/O, as `#[tokio::test]` does. All handlers then run on one thread, even with [`ServerBuilder::concurrent`].
///
/// ```
/// # use ucrpc_rpc::{Server, testing};
/// let (server, channel) = testing::pair(Server::builder(), |channel| channel).unwrap();
/// assert_eq!(server.stats().started, channel.stats().calls);
/// ```
///
/// # Errors
///
/// If the server cannot be started, or the channel was built wrongly.
pub fn pair(
    server: ServerBuilder,
    channel: impl FnOnce(ChannelBuilder) -> ChannelBuilder,
) -> Result<(Server, Channel), ServeError> {
    let address = address();
    let channel = channel(Channel::builder(&address));
    let clock = if server.has_place() || channel.has_place() { None } else { PausedClock::current() };
    let (server, channel) = match &clock {
        Some(clock) => (
            server.on(&clock.dispatcher).concurrent(false),
            channel.on(&clock.dispatcher).follow(Arc::downgrade(clock)),
        ),
        None => (server, channel),
    };
    Ok((server.listen(&address).start()?, channel.connect_lazy()?))
}
