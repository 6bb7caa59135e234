//! The stall watchdog. When a connection has something to move and nothing moves, it reports which side is to blame.
//!
//! It runs when the connection's timer fires, about once per keepalive interval, and not at all without keepalive.
//! `mem://` connections and foreign protocols have no PINGs and hence no regular timer. For them, a timer is set while
//! something is waiting.

use std::time::Instant;

use crate::{
    link::{Backend, core::ConnCore},
    shared::{connection::Phase, info::Stall},
};

/// What the watchdog saw the last time.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    sent: u64,
    consumed: u64,
    /// Whether frames were waiting to be sent, and whether frames were waiting for the application.
    queued: bool,
    delivered: bool,
}

impl ConnCore {
    /// Schedules the next look if something is waiting and no heartbeat will trigger one.
    pub(crate) fn plan_look(&mut self, now: Instant) {
        let Some(keepalive) = self.config.keepalive else { return };
        if self.needs_look() && self.shared.phase() == Phase::Open {
            self.look_at = now.checked_add(keepalive.interval);
        }
    }

    /// Whether something is waiting, and no look is planned.
    pub(crate) fn needs_look(&self) -> bool {
        if self.proto.has_heartbeat() || self.look_at.is_some() {
            return false;
        }
        // If something was waiting at the last look, look again to see whether it moved.
        let Progress { queued, delivered, .. } = self.progress;
        queued || delivered || !self.queue.is_empty() || !self.deliver.is_empty() || self.shared.is_stalled()
    }

    /// Compares with the last look. Frames that were waiting then and have not moved since are stalled.
    pub(crate) fn watch(&mut self, backend: &mut dyn Backend) {
        use std::sync::atomic::Ordering::Relaxed;
        self.look_at = None;
        let before = self.progress;
        let now = Progress {
            sent: self.shared.counters.frames_sent.get(),
            consumed: self.shared.consumed_frames.load(Relaxed),
            queued: !self.queue.is_empty() || backend.waits_for_credit(),
            delivered: self.untaken().0 > 0,
        };
        self.progress = now;
        let reader_stands = before.delivered && now.delivered && before.consumed == now.consumed;
        let writer_stands = before.queued && now.queued && before.sent == now.sent;
        let stall = match () {
            () if backend.waits_for_pool() => Some(Stall::Pool),
            () if reader_stands => Some(Stall::Application),
            () if writer_stands && (backend.waits_for_credit() || self.proto.is_peer_paused()) => {
                Some(Stall::PeerApplication)
            }
            () if writer_stands => Some(Stall::Path),
            () => None,
        };
        if self.shared.set_stall(stall) {
            if let Some(stall) = stall {
                log!(warn, peer = self.remote(), connection = ?self.key, %stall, "nothing moves");
            }
        }
    }
}
