//! The state that a call needs only if it waits for a connection, is retried or hedged, or opens a stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::attempt::Attempt;
use crate::alarm::Alarm;
use crate::call::Decoded;
use crate::client::connection::{Conn, NotSent};
use crate::client::detour::Detour;
use crate::client::ending::CallEnd;
use crate::client::idle_timer::IdleTimer;
use crate::client::subchannels::Search;
use crate::client::yielding::YieldOnce;
use crate::mux::Owner;
use crate::streaming::StreamConfig;
use crate::testing::PausedTimer;
use crate::wire::StreamSettings;
use crate::{Deadline, Status};

/// The stream that a call opens.
#[derive(Clone, Copy)]
pub(in crate::client) struct Opens {
    pub(in crate::client) config: StreamConfig,
    /// Only the client streams. The caller then sees nothing of the stream's opening, which comes with the handler's first
    /// read. So the channel's timeout ends when the handler runs.
    pub(in crate::client) is_upload: bool,
    /// The caller gets a `ByteStream`, whose messages keep their order relative to later calls.
    pub(in crate::client) is_byte_stream: bool,
}

#[derive(Default)]
pub(super) struct Extended {
    /// The call's place among those that wait for a connection.
    pub(super) number: u64,
    /// The call needs a connection for a request that has never left, and any that opens may send it.
    pub(super) is_new: bool,
    /// The channel's queue has the call, as an [`UnsentCall`](super::UnsentCall).
    pub(super) is_shared: bool,
    /// The server of the last attempt is known to be concurrent, so a retry keeps no order.
    pub(super) is_unordered: bool,
    /// It may wait in the channel's queue, and has to leave that at its end.
    pub(super) is_queued: bool,
    pub(super) search: Search,
    /// Takes the place of the channel's connections for the next attempt. If it has not opened by this time, the call picks again.
    pub(super) detour: Option<(Arc<Detour>, Instant)>,
    /// How often the call has taken a detour.
    pub(super) detours: u32,
    /// When to stop waiting for the response. The deadline in the options of a stream may be later, and covers all of it.
    pub(super) deadline: Deadline,
    pub(super) opens: Option<Opens>,
    pub(super) stream: Option<Owner>,
    /// Limits how long each attempt waits for the response that opens the stream.
    pub(super) idle: Option<Box<IdleTimer>>,
    /// Reports the end of a call that `opens` a stream, until that stream takes it over.
    pub(super) end: Option<CallEnd>,
    /// A second attempt, sent while the first is still in flight.
    pub(super) hedge: Option<Attempt>,
    /// How long the first request may take before another is sent. `None` after that.
    pub(super) hedge_after: Option<Duration>,
    pub(super) hedge_at: Option<Instant>,
    pub(super) retry_at: Option<Instant>,
    /// The retries that only waited for a leader. They count against no limit.
    pub(super) free_retries: u32,
    /// How many connections have ended before they had sent the request.
    pub(super) unsent_ends: u32,
    /// Whether the retry policy and the budget let the call leave a stuck transfer. `None` until a transfer gets stuck, and after each retry.
    pub(super) may_move: Option<bool>,
    /// Wakes the call while it has no attempt. Attempts use the alarm of their connection.
    pub(super) alarm: Alarm,
    /// `deadline` and `retry_at` on the paused clock of a test.
    pub(super) paused_deadline: PausedTimer,
    pub(super) paused_retry: PausedTimer,
    /// The connection's timer has woken the call, so it is time to read the clock.
    pub(super) is_due: bool,
    /// The result of a call that has ended while it was [shared](super::waiting), or before its first poll.
    pub(super) ended: Option<Result<Decoded, Status>>,
    /// Delays an error for which the call may not have waited.
    pub(super) before_error: YieldOnce,
    /// Why the last attempt failed.
    pub(super) failure: Option<Status>,
    /// An attempt that has ended may have reached a handler.
    pub(super) may_have_run: bool,
}

/// How long a call waits for its first detour, at most and at least.
const DETOUR_PATIENCE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_millis(10));

impl Extended {
    /// A paused server must not keep the call from the others. The wait doubles, so that a slow handshake ends at last.
    pub(super) fn take_detour(&mut self, detour: Arc<Detour>) {
        let (most, least) = DETOUR_PATIENCE;
        let first = self.hedge_after.unwrap_or(most).clamp(least, most);
        self.detour = Some((detour, Instant::now() + first * (1 << self.detours.min(10))));
        self.detours += 1;
    }

    /// The detour and the end of the wait for it, if it is open or that time has not come.
    pub(super) fn detour(&self, now: Instant) -> Option<(&Detour, Instant)> {
        let (detour, until) = self.detour.as_ref()?;
        (now < *until || detour.pick(self.search.waits_for_upgrade()).is_some()).then_some((detour, *until))
    }

    /// When the call has to be woken if no answer comes before.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.deadline.instant().into_iter().chain(self.hedge_at).min()
    }

    /// Opens this side's half of the call's stream, if it has one, on the connection of an attempt.
    pub(super) fn open_stream(&mut self, conn: &Conn, id: i64) -> Result<Option<StreamSettings>, NotSent> {
        let Some(opens) = self.opens else { return Ok(None) };
        let stream = Owner(conn.streams.open(opens.config, id, None).map_err(NotSent::Request)?);
        if opens.is_byte_stream && !conn.admit_byte_stream(stream.0.id) {
            return Err(NotSent::Outdated);
        }
        Ok(Some(self.stream.insert(stream).0.settings()))
    }

    /// Ends a stream that the caller will not get. If the server has accepted it already, it is told.
    pub(super) fn reset_stream(&mut self) {
        self.stream = None;
    }
}
