//! Keeps tokio's timers alive until a dropped server has dropped its handlers.
//!
//! When `main` returns, it drops the server and then the runtime. Our threads still poll handlers at that moment, and tokio panics if
//! one of them touches a timer. But a runtime drops its tasks before it shuts its timers down, so the destructor of a task can wait
//! for the handlers. Dropping a server while the runtime goes on blocks nothing.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::handlers::Pool;
use crate::server::shared::ServerInner;

/// A handler that blocks delays the runtime's shutdown by at most so many pauses.
const PAUSES: u32 = 500;
const PAUSE: Duration = Duration::from_millis(2);

/// Call this when the server has stopped.
pub(in crate::server) fn hold_runtime(server: &Arc<ServerInner>) {
    let Some(runtime) = server.handlers.runtime().filter(|_| has_handlers_outside(server)) else { return };
    let mut life = server.life.dropped.subscribe();
    let handlers = AwaitedOnDrop(Arc::downgrade(server));
    runtime.spawn(async move {
        _ = life.changed().await;
        drop(handlers);
    });
}

/// Returns true if a thread that is not the runtime's may still poll a handler.
fn has_handlers_outside(server: &ServerInner) -> bool {
    match (server.handlers.pool(), server.handlers.host()) {
        (Some(Pool::Runtime(_)), _) | (None, Some(_)) => false,
        // The calls that wait are tasks of the runtime, which may drop them only after ours.
        (Some(Pool::Workers(workers)), Some(_)) => workers.usage().busy + workers.usage().queued > 0,
        (_, None) => server.admission.running().calls > 0,
    }
}

struct AwaitedOnDrop(Weak<ServerInner>);

impl Drop for AwaitedOnDrop {
    fn drop(&mut self) {
        for _ in 0..PAUSES {
            if !self.0.upgrade().is_some_and(|server| has_handlers_outside(&server)) {
                return;
            }
            std::thread::sleep(PAUSE);
        }
    }
}
