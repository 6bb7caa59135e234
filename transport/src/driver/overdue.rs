//! Reads a connection out of turn, for a client whose loop has not run.
//!
//! A [`LocalDispatcher`](crate::LocalDispatcher) may run only during calls, and a task may block any dispatcher. A server that stops
//! meanwhile closes the connection. A request that is written after that is lost, and nobody can tell later that it has not run.

use std::time::{Duration, Instant};

use crate::{
    driver::{core::Core, current::on_own_thread},
    event::poller::{Edge, Key},
    link::Link,
    shared::{connection::Shared, tasks::is_current},
};

/// A loop is overdue if it has not looked at its sockets for this long. Next to that, a few reads cost nothing.
pub const OVERDUE: Duration = Duration::from_millis(10);

/// Reads what has arrived on a connection, if its loop belongs to this thread and is overdue. No task or protocol runs.
pub(crate) fn read_if_overdue(shared: &Shared, now: Instant) {
    let on = &shared.dispatcher;
    let Some(key) = shared.key().filter(|_| shared.is_open() && !on.is_left_behind()) else { return };

    _ = on_own_thread(on.id, (), |core, ()| {
        // The loop's clock stays as it is, because the other connections are still overdue.
        if now < core.io.now + OVERDUE {
            return;
        }
        core.guarded(key, |core| core.read_out_of_turn(key));
        if !is_current(on.id) {
            // Another event loop may be waiting in the dispatcher's place, and the input that would wake it is gone.
            on.nudge();
        }
    });
}

impl Core {
    fn read_out_of_turn(&mut self, key: Key) {
        let link = self.conns.get_mut(key).and_then(|conn| conn.state.link_mut());
        if matches!(link, Some(Link::Ucx(_) | Link::Cm(_))) {
            self.drain_ucx();
        }

        // A read that brings frames does not report the end of the stream behind them.
        for _ in 0..2 {
            self.on_socket(key, &Edge { key, readable: true, writable: false, closed: false });
        }
    }
}
