//! Names the current connection of a channel that has one connection, whose [gate](crate::client::gate) later calls wait for.
//!
//! The subchannel's state has the newest connection. Until the current one has passed, that is only a spare.

use std::sync::Arc;
use std::time::Instant;

use ucrpc_transport::__private::gate::Step;

use super::{Core, State, Subchannel, Upgrade};
use crate::client::connection::Conn;

impl Core {
    /// Lets the spare take requests, if no earlier connection holds it up. Returns the current connection.
    pub(super) fn promote_spare(&mut self) -> Option<Arc<Conn>> {
        if self.current.is_none() {
            self.current = self.state.usable(false).filter(|conn| conn.is_only && conn.calls().gate.open()).cloned();
        }
        self.current.clone()
    }
}

impl Subchannel {
    pub(crate) fn current(&self) -> Option<Arc<Conn>> {
        self.lock().current.clone()
    }

    /// Tells the reader of the current connection that the channel's queue has changed.
    pub(crate) fn wake_current(&self) {
        self.current().inspect(|conn| conn.streams.wake_task());
    }

    /// The number in the channel's queue from which streams wait for a faster connection, and let later calls pass.
    pub(crate) fn first_waiting_stream(&self) -> u64 {
        let core = self.lock();
        if matches!(core.state, State::Ready(_, Upgrade::None)) { u64::MAX } else { core.first_waiting_stream }
    }

    /// Acts when `conn` has sent its fence, or has passed.
    pub(crate) fn on_gate_step(self: &Arc<Self>, conn: &Conn, step: Step) {
        let mut core = self.lock();
        let passed = core.current.take_if(|current| step == Step::Pass && std::ptr::eq(&**current, conn));
        let current = core.promote_spare();
        drop(core);
        self.wake_task();
        if passed.is_none() && step == Step::Pass {
            return;
        }
        current.inspect(|current| current.streams.wake_task());
        if self.queue.is_pooled {
            self.queue.wake(..);
        }
        self.dial_for_queue(conn);
    }

    /// Connects for the calls that `conn` has left waiting, because they may not be polled.
    pub(super) fn dial_for_queue(self: &Arc<Self>, conn: &Conn) {
        let subchannel = self.clone();
        let weak = conn.channel.clone();
        let dial = move || weak.upgrade().filter(|_| !subchannel.queue.is_empty()).map(|it| it.redial(&subchannel));
        match conn.channel.upgrade().filter(|_| conn.calls().admitted() == 0 && !self.queue.is_empty()) {
            // The server may close each connection at once.
            Some(channel) => {
                let pause = conn.dispatcher.sleep_until(Instant::now() + channel.pause());
                conn.dispatcher.spawn_task(move || async move {
                    pause.await;
                    dial();
                });
            }
            None => _ = dial(),
        }
    }
}
