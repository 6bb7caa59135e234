//! The stall watchdog. When a connection has something to move and nothing moves, it reports which side is to blame.
//!
//! It runs when the connection's timer fires, about once per keepalive interval, and not at all without keepalive.
//! `mem://` connections and foreign protocols have no PINGs and hence no regular timer. For them, a timer is set while
//! something is waiting.

use std::time::{Duration, Instant};

use crate::{
    link::{
        Backend,
        core::{ConnCore, Progress, Unsent, Warning},
    },
    proto::outage::transfer::SLOWEST,
    shared::{connection::Phase, info::Stall},
};

/// A stall is logged when it has been reported for this long.
const LOGGED_AFTER: Duration = Duration::from_secs(3);

impl Progress {
    /// Returns true if the transfers in progress may only be slow.
    fn may_be_sending(&self, now: Instant) -> bool {
        self.blocked_since.is_none_or(|since| now < since + Duration::from_secs(self.unsent.opaque / SLOWEST))
    }
}

impl Warning {
    /// Notes the result of a look. Returns the stall to log now, if any.
    fn on_look(&mut self, stall: Option<Stall>, now: Instant) -> Option<Stall> {
        match (*self, stall) {
            (_, None) => *self = Self::None,
            (Self::Due(known, at), Some(stall)) if known == stall && now >= at => {
                *self = Self::Logged(stall);
                return Some(stall);
            }
            (Self::Due(known, _) | Self::Logged(known), Some(stall)) if known == stall => {}
            (_, Some(stall)) => *self = Self::Due(stall, now + LOGGED_AFTER),
        }
        None
    }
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
        if self.proto.peer.has_heartbeat() || self.look_at.is_some() {
            return false;
        }
        // If something was waiting at the last look, look again to see whether it moved.
        let Progress { queued, delivered, .. } = self.progress;
        queued || delivered || !self.queue.is_empty() || !self.deliver.is_empty() || self.shared.is_stalled()
    }

    /// Compares with the last look. Frames that were waiting then and have not moved since are stalled.
    pub(crate) fn watch(&mut self, backend: &mut dyn Backend, time: Instant) {
        use std::sync::atomic::Ordering::Relaxed;
        self.look_at = None;
        let before = self.progress;
        let delivered = self.untaken().0 > 0;
        // Transfers in progress count against the send queue, so they too can keep a server from reading.
        let queued = !self.queue.is_empty() || backend.waits_for_credit() || (delivered && backend.unsent().opaque > 0);
        let sent = self.shared.counters.frames_sent.get();
        let unsent = if queued { backend.unsent() } else { Unsent::default() };
        let has_sent =
            before.sent != sent || unsent.counted < before.unsent.counted || unsent.opaque < before.unsent.opaque;
        let is_blocked = before.queued && queued && !has_sent;
        let now = Progress {
            sent,
            unsent,
            consumed: self.shared.consumed_frames.load(Relaxed),
            queued,
            delivered,
            blocked_since: is_blocked.then(|| before.blocked_since.unwrap_or(time)),
            warning: before.warning,
        };
        self.progress = now;

        // A server reads no requests while its responses wait, so the state of what is being sent counts first.
        let is_unread = before.delivered && now.delivered && before.consumed == now.consumed;
        let stall = if backend.waits_for_pool() {
            Some(Stall::Pool)
        } else if is_blocked && self.proto.peer.cut_off().is_some() {
            Some(Stall::Path)
        } else if is_blocked && self.proto.peer.is_paused() {
            Some(Stall::PeerApplication)
        } else if now.may_be_sending(time) {
            (is_unread && !queued).then_some(Stall::Application)
        } else if !backend.waits_for_credit() {
            Some(Stall::Path)
        } else if is_unread {
            Some(Stall::Application)
        } else {
            Some(Stall::PeerApplication)
        };
        self.shared.set_stall(stall);

        // A connection that keeps the pool full waits for it at every look, although its frames move.
        let is_moving = stall == Some(Stall::Pool) && before.consumed != now.consumed;
        if let Some(stall) = self.progress.warning.on_look(stall.filter(|_| !is_moving), time) {
            log!(warn, peer = self.remote(), connection = ?self.key, %stall, "nothing moves");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stall_that_lasts_is_logged_and_only_once() {
        let start = Instant::now();
        let mut warning = Warning::default();

        // There is one look each second.
        let looks = [(Some(Stall::Path), 3), (None, 1), (Some(Stall::Path), 9), (Some(Stall::Pool), 4)];
        let looks = looks.into_iter().flat_map(|(stall, seconds)| vec![stall; seconds]);
        let logged = |(second, stall)| Some((second, warning.on_look(stall, start + Duration::from_secs(second))?));
        assert_eq!((0..).zip(looks).filter_map(logged).collect::<Vec<_>>(), [(7, Stall::Path), (16, Stall::Pool)]);
    }

    #[test]
    fn a_transfer_that_shows_no_progress_gets_time_for_its_size() {
        let start = Instant::now();
        for (opaque, seconds) in [(0, 0), (200 << 20, 50)] {
            let progress =
                Progress { unsent: Unsent { counted: 0, opaque }, blocked_since: Some(start), ..Progress::default() };
            assert_eq!(
                (0..100).find(|second| !progress.may_be_sending(start + Duration::from_secs(*second))),
                Some(seconds)
            );
        }
    }
}
