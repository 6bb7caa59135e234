//! A call in progress. It makes attempts, one after the other or side by side, until one is answered or the deadline
//! passes.

mod attempt;
mod waiting;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use ucrpc_transport::{Error, ErrorKind, SendError};

use self::attempt::Attempt;
pub(super) use self::waiting::UnsentCall;
use super::balance::{EndpointSet, Outcome, Picked, Search, outcome_of};
use super::connection::Conn;
use super::observers::Observers;
use super::table::{Answer, Entered, Polled, Refused};
use super::unsent::Pick;
use super::{Channel, RawCall};
use crate::alarm::Alarm;
use crate::call::{CallOptions, CallStats, Decoded, MethodName, RawResponse};
use crate::codec::{AttemptMeta, CompressType, encode_attempt};
use crate::protocol::prpc::{Opener, StreamCore, frame};
use crate::streaming::StreamConfig;
use crate::testing::PausedTimer;
use crate::wire::{Head, MessageBuf};
use crate::{Code, Deadline, Status, nested};

/// The longest message that a dispatcher compresses for a call that has waited for its connection.
const COMPRESSED_BY_OTHERS: usize = 64 << 10;

/// The stream that a call opens.
#[derive(Clone, Copy)]
pub(super) struct Opens {
    pub(super) config: StreamConfig,
    /// Only the client streams.
    pub(super) is_upload: bool,
}

/// A call with everything that may happen to it. Dropping it cancels the call.
pub(super) struct CallState {
    channel: Channel,
    /// Its place among those that wait for a connection.
    number: u64,
    /// It has neither had a connection nor failed to get one.
    is_new: bool,
    /// It waits for a connection, and may stand in line for one.
    in_line: bool,
    pub(super) method: MethodName,
    options: CallOptions,
    /// When to stop waiting for the response. For a stream, `options.deadline` may be later, and covers all of it.
    deadline: Deadline,
    message: MessageBuf,
    /// The current attempt, and its hedge.
    live: [Option<Attempt>; 2],
    /// Opens a stream with the call, and has it afterwards.
    opens: Option<StreamConfig>,
    pub(super) opened: Option<Arc<StreamCore>>,
    /// The caller sees nothing of the stream's opening, which comes with the handler's first read. So the channel's timeout
    /// ends when the handler runs.
    is_upload: bool,
    started: Instant,
    /// How long the first request may take before another is sent. `None` after that.
    hedge_after: Option<Duration>,
    hedge_at: Option<Instant>,
    retry_at: Option<Instant>,
    /// Wakes the call while it has no attempt. Attempts use the alarm of their connection.
    alarm: Alarm,
    /// `deadline` and `retry_at` on the paused clock of a test.
    paused_deadline: PausedTimer,
    paused_retry: PausedTimer,
    search: Search,
    stats: CallStats,
    /// It is time to read the clock.
    due: bool,
    /// Why the call ended before its first poll.
    ended: Option<Status>,
    observers: Observers,
    failure: Option<Status>,
}

impl CallState {
    /// Makes the state of a call. Go on with [`Self::begin`] or [`Self::adopt`].
    pub(super) fn new(channel: Channel, mut call: RawCall, started: Instant, opens: Option<Opens>) -> Box<Self> {
        let inner = &channel.inner;
        let (observers, passed) = Observers::begin(&inner.interceptors, &mut call);
        let mut ended = passed.err();
        let RawCall { method, message, mut options } = call;
        if options.stream.is_some() && opens.is_none() {
            ended = Some(Status::new(Code::EINVAL, "open streams with `open_stream`: a channel numbers them itself"));
        }
        let deadline = inner.limit(options.deadline, started);
        let paused_deadline = inner.paused_deadline(options.deadline, started).or_else(|| inner.paused_timeout());
        if opens.is_none() {
            options.deadline = deadline;
        }
        let hedge_after = inner.hedge_for(&options).filter(|_| opens.is_none());
        Box::new(Self {
            number: inner.next_waiter(),
            is_new: ended.is_none(),
            in_line: false,
            method,
            options,
            deadline,
            message,
            live: [None, None],
            search: Search::new(opens.is_some()),
            opens: opens.map(|opens| opens.config),
            opened: None,
            is_upload: opens.is_some_and(|opens| opens.is_upload),
            started,
            hedge_after,
            hedge_at: None,
            retry_at: None,
            alarm: Alarm::default(),
            paused_deadline: paused_deadline.unwrap_or_default(),
            paused_retry: PausedTimer::default(),
            stats: CallStats::default(),
            due: false,
            ended,
            observers,
            failure: None,
            channel,
        })
    }

    /// Takes over a first attempt of so many bytes, which was sent without this state.
    pub(super) fn adopt(&mut self, picked: Picked, id: i64, bytes: u64) {
        self.search.add(picked.tried);
        self.is_new = false;
        self.live[0] = Some(Attempt::new(picked, id, Duration::ZERO));
        (self.stats.attempts, self.stats.bytes_sent) = (1, bytes);
    }

    /// Ready with the result, which goes to [`Self::finish`].
    pub(super) fn poll_result(&mut self, cx: &mut Context<'_>) -> Poll<Result<Decoded, Status>> {
        let polled = self.poll_call(cx);
        if polled.is_pending() && nested::parks_thread(cx) && self.needs_this_thread() {
            return Poll::Ready(Err(nested::deadlock()));
        }
        if polled.is_pending() && self.paused_deadline.fires(cx) {
            self.at_deadline()?;
        }
        polled
    }

    /// Returns true if this thread runs the dispatcher that has the call's timer.
    fn needs_this_thread(&self) -> bool {
        let mut live = self.live.iter().flatten().peekable();
        if live.peek().is_none() {
            return self.channel.inner.place.home().is_current();
        }
        live.all(|attempt| attempt.conn().dispatcher.is_current())
    }

    /// Sends the request if a connection is open, which is the usual case.
    pub(super) fn begin(&mut self, picked: Option<Picked>) {
        if self.is_new {
            if let Some(picked) =
                picked.or_else(|| self.channel.inner.pick_first(self.search.for_stream, &self.options))
            {
                self.send_first(picked, self.started);
            }
        }
    }

    /// Returns true if the call has found no connection, and is left to [the one that opens](super::unsent). A call of a pool is not,
    /// because it would keep that connection from the calls that are polled.
    pub(super) fn is_sent_by_others(&self) -> bool {
        let is_cheap = || self.options.compress == CompressType::None || self.message.len() <= COMPRESSED_BY_OTHERS;
        self.is_new && self.channel.inner.subchannels.wait_queue.is_none() && is_cheap()
    }

    /// Sends the request of such a call. False if it still waits for a connection.
    fn begin_late(&mut self, pick: Pick<'_>) -> bool {
        let now = Instant::now();
        if self.is_new && !self.deadline.is_expired(now) {
            let Some(picked) = pick(self.search.for_stream, &self.options) else { return false };
            self.leave_line();
            self.send_first(picked, now);
        }
        true
    }

    fn send_first(&mut self, picked: Picked, now: Instant) {
        self.search.add(picked.tried);
        if let Err((status, is_end)) = self.send(0, picked, now) {
            self.ended = if is_end { Some(status) } else { self.fail(status, true).err() };
        }
    }

    /// Starts an attempt, unless the connection has just ended: then the call picks another one. An error comes with
    /// whether it ends the call.
    fn send(&mut self, slot: usize, picked: Picked, now: Instant) -> Result<(), (Status, bool)> {
        self.is_new = false;
        let waited = now - self.started;
        // Connecting does not count: another request would not help.
        self.hedge_at = self.hedge_after.map(|after| now + after);
        let Entered { id, waiting, has_line } = match picked.conn.enter(self.wake_at()) {
            Ok(entered) => entered,
            Err(Refused::Ended) => return Ok(()),
            Err(Refused::Full(status)) => return Err((status, false)),
        };
        let mut attempt = Attempt::new(picked, id, waited);
        if let Some(buf) = self.options.take_receive_into() {
            attempt.lands = true;
            attempt.conn().receive_buffers.put(id, buf);
        }
        let head = match self.open(attempt.conn(), id).and_then(|()| self.encode(attempt.conn(), id, now)) {
            Ok(head) => head,
            Err(status) => {
                attempt.abandon();
                return Err((status, true));
            }
        };
        let frame = frame(head, self.options.attachment.clone());
        self.stats.attempts += 1;
        self.stats.bytes_sent += frame.len();
        let sent = if has_line { Err(attempt.conn().full(frame)) } else { attempt.conn().send(frame, waiting) };
        match sent {
            Ok(()) => {}
            Err(SendError::Full(frame)) => attempt.conn().send_later(id, frame),
            Err(SendError::Closed(_, error)) => {
                self.options.receive_into = attempt.reclaim();
                attempt.abandon();
                attempt.ended(Outcome::Failed, waited);
                return Err((error.into(), false));
            }
            Err(SendError::TooLarge(_, error) | SendError::Invalid(_, error)) => {
                attempt.abandon();
                return Err((error.into(), true));
            }
        }
        self.live[slot] = Some(attempt);
        Ok(())
    }

    /// Opens this side's half of the call's stream, on the connection of an attempt.
    fn open(&mut self, conn: &Conn, id: i64) -> Result<(), Status> {
        if let Some(config) = self.opens {
            let stream = conn.streams.open(&conn.sender, config, Opener::Call(id))?;
            self.options.stream = Some(stream.settings());
            self.drop_stream();
            self.opened = Some(stream);
        }
        Ok(())
    }

    /// Encodes the request of an attempt.
    fn encode(&mut self, conn: &Conn, id: i64, now: Instant) -> Result<Head, Status> {
        let inner = &self.channel.inner;
        let credentials = if conn.is_settled() { None } else { inner.credentials.get() };
        let meta =
            AttemptMeta { correlation_id: id, authentication_data: credentials.as_deref(), signal: conn.signal() };
        encode_attempt(&self.method, &mut self.message, &self.options, meta, now, &inner.limits)
    }

    /// When the call has to be woken if no answer comes before.
    fn wake_at(&self) -> Option<Instant> {
        self.deadline.instant().into_iter().chain(self.hedge_at).min()
    }

    fn is_live(&self) -> bool {
        self.live.iter().any(Option::is_some)
    }

    /// Ends a stream that the caller will not get. If the server has accepted it already, it is told.
    fn drop_stream(&mut self) {
        if let Some(stream) = self.opened.take() {
            stream.reset();
        }
    }

    fn poll_live(&mut self, cx: &mut Context<'_>) -> Poll<Result<Decoded, Status>> {
        let wake_at = self.wake_at();
        for slot in 0..2 {
            let Some(attempt) = &mut self.live[slot] else { continue };
            let polled = attempt.conn().calls().poll(attempt.id, wake_at, cx);
            let Polled::Answer(answer, bytes) = polled else {
                self.due |= matches!(polled, Polled::Due);
                if matches!(polled, Polled::Pending { rearm: true }) {
                    attempt.conn().wake_reader();
                }
                continue;
            };
            attempt.over = true;
            self.stats.bytes_received += bytes;
            // The transport says "refused" if a connection ended before anything had arrived.
            let is_unheard =
                matches!(&answer, Answer::Lost(why) if attempt.was_unsent() || why.code() == Code::ECONNREFUSED);
            let result = attempt.conn().decode(answer);
            let outcome = result.as_ref().err().map_or(Outcome::Answered, |why| outcome_of(why, bytes > 0));
            let not_started = is_unheard || outcome == Outcome::Refused;
            // A successful call ends here, so `finish` need not read the clock.
            self.stats.latency = self.started.elapsed();
            attempt.ended(outcome, self.stats.latency);
            self.stats.transport = attempt.conn().transport;
            if let Some(buf) = attempt.reclaim() {
                self.options.receive_into = Some(buf);
            }
            self.live[slot] = None;
            match result {
                Ok(response) => return Poll::Ready(Ok(response)),
                Err(status) if !self.is_live() => self.fail(status, not_started)?,
                // The other attempt may still be answered.
                Err(status) if self.channel.inner.retry.on.may_improve(&status) => self.failure = Some(status),
                Err(status) => return Poll::Ready(Err(status)),
            }
        }
        Poll::Pending
    }

    /// The last attempt has failed. Prepares a retry, or returns the error that ends the call.
    fn fail(&mut self, status: Status, not_started: bool) -> Result<(), Status> {
        self.is_new = false;
        let inner = &self.channel.inner;
        let (retry, most) = (&inner.retry, self.options.max_attempts.unwrap_or(inner.retry.max_attempts));
        let more = self.stats.attempts.max(1) + self.retries_unsent() < most;
        if !more || !retry.on.repeats(&status, not_started, self.options.repeatable) {
            return Err(status);
        }
        if self.opens.is_some() && !not_started {
            return Err(status);
        }
        if !inner.budget.spend_on_retry(&status, self.stats.retries) {
            inner.counters.budget_refused.fetch_add(1, Ordering::Relaxed);
            return Err(status);
        }
        inner.counters.retries.fetch_add(1, Ordering::Relaxed);
        self.stats.retries += 1;
        let delay = retry.backoff.delay(self.stats.retries);
        (self.retry_at, self.paused_retry) = (Some(Instant::now() + delay), inner.paused_timer(delay));
        self.failure = Some(status);
        Ok(())
    }

    /// Prepares a retry, as after a lost connection, if the server is paused and another one is not. Returns false if the call
    /// goes on waiting, because it may not be repeated.
    fn leave_paused_server(&mut self) -> bool {
        let ([Some(attempt), None] | [None, Some(attempt)]) = &self.live else { return false };
        let has_other = |endpoints: &EndpointSet| endpoints.has_running_server(&self.options.routing);
        if !attempt.conn().sender.is_peer_paused() || !self.channel.inner.endpoints.as_ref().is_some_and(has_other) {
            return false;
        }
        let (conn, id) = (attempt.picked.conn.clone(), attempt.id);
        // The request leaves the line first, so that it cannot be sent after it was found unsent.
        let unsent = conn.calls().take_unsent(id);
        let status = Error::new(ErrorKind::TimedOut, "the server is paused or busy").into();
        if self.fail(status, unsent.is_some()).is_err() {
            if let Some(request) = unsent {
                conn.send_later(id, request);
            }
            return false;
        }
        let buf = self.live.iter_mut().flatten().find_map(Attempt::reclaim);
        self.options.receive_into = self.options.receive_into.take().or(buf);
        self.end_live(Outcome::Failed);
        true
    }

    /// Retries after attempts that were never sent.
    fn retries_unsent(&self) -> u32 {
        (self.stats.retries + 1).saturating_sub(self.stats.attempts.max(1))
    }

    /// Starts an attempt as soon as there is a connection.
    fn poll_start(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let inner = &self.channel.inner;
        let found = inner.poll_pick(self.number, &mut self.search, &self.options, cx);
        self.in_line = found.is_pending();
        Poll::Ready(match ready!(found) {
            Ok(picked) => match self.send(0, picked, Instant::now()) {
                Err((status, false)) => self.fail(status, true),
                sent => sent.map_err(|(status, _)| status),
            },
            // Fail now, unless another server can be reached.
            Err(status) if inner.any_up() => self.fail(status, true),
            Err(status) => Err(status),
        })
    }

    fn poll_call(&mut self, cx: &mut Context<'_>) -> Poll<Result<Decoded, Status>> {
        if let Some(status) = self.ended.take() {
            return Poll::Ready(Err(status));
        }
        loop {
            if self.is_live() {
                if let Poll::Ready(result) = self.poll_live(cx) {
                    return Poll::Ready(result);
                }
                if self.is_live() && !self.leave_paused_server() {
                    // Read the clock only if the timer has woken the call.
                    if !std::mem::take(&mut self.due) {
                        return Poll::Pending;
                    }
                    ready!(self.poll_times())?;
                    continue;
                }
            }
            let now = Instant::now();
            if self.deadline.is_expired(now) {
                return Poll::Ready(Err(self.timed_out()));
            }
            if let Some(at) = self.retry_at {
                if at > now && !self.paused_retry.fires(cx) {
                    let at = self.deadline.min(Deadline::at(at)).instant();
                    ready!(self.alarm.poll(self.channel.inner.place.home(), at, cx));
                }
                self.retry_at = None;
            }
            if self.poll_start(cx)?.is_pending() {
                ready!(self.alarm.poll(self.channel.inner.place.home(), self.deadline.instant(), cx));
                return Poll::Ready(Err(self.timed_out()));
            }
            self.alarm = Alarm::default();
        }
    }

    /// Ends the call at its deadline, and starts a hedge when it is time. Ready if one of these happened.
    fn poll_times(&mut self) -> Poll<Result<(), Status>> {
        if self.hedge_at.is_none() && self.deadline.instant().is_none() {
            return Poll::Pending;
        }
        let now = Instant::now();
        if self.deadline.is_expired(now) {
            return Poll::Ready(self.at_deadline());
        }
        if self.hedge_at.is_none_or(|at| at > now) {
            return Poll::Pending;
        }
        self.hedge_at = None;
        if self.live.iter().flatten().all(Attempt::is_unsent) {
            // The request still waits for room in the transport.
            self.hedge_at = self.hedge_after.map(|after| now + after);
            return Poll::Ready(Ok(()));
        }
        self.hedge_after = None;
        let inner = &self.channel.inner;
        let slot = usize::from(self.live[0].is_some());
        // Without another open connection there is no hedge. One is being opened for the next time.
        if let Some(picked) = inner.pick_another(&mut self.search, &self.options) {
            if !inner.budget.spend() {
                inner.counters.budget_refused.fetch_add(1, Ordering::Relaxed);
            } else if self.send(slot, picked, now).is_ok() && self.live[slot].is_some() {
                self.channel.inner.counters.hedges.fetch_add(1, Ordering::Relaxed);
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Ends the call, unless it is an upload that may go on without a deadline.
    fn at_deadline(&mut self) -> Result<(), Status> {
        let runs = |attempt: &Attempt| attempt.conn().calls().is_running(attempt.id);
        if self.is_upload && self.options.deadline == Deadline::NEVER && self.live.iter().flatten().any(runs) {
            self.deadline = Deadline::NEVER;
            return Ok(());
        }
        Err(self.timed_out())
    }

    fn timed_out(&mut self) -> Status {
        self.end_live(Outcome::Failed);
        let inner = &self.channel.inner;
        // The text has the timeout itself: a paused process notices it later, and a paused clock in no time.
        let waited = self.deadline.remaining(self.started).unwrap_or_else(|| self.started.elapsed());
        let mut waited = format!("{} ms", waited.as_micros().div_ceil(1000));
        if self.deadline == inner.limit(Deadline::NEVER, self.started) {
            waited += " (`ChannelBuilder::timeout`)";
        }
        let text = match (&self.failure, (self.stats.attempts == 0).then(|| inner.while_opening())) {
            (Some(failure), _) => format!("no answer within {waited}; before: {failure}"),
            (None, Some(opening)) if opening.is_empty() && inner.subchannels.wait_queue.is_some() => format!(
                "no connection within {waited}: with `ConnectionType::Pooled`, a call needs a free one, and must be polled to get it"
            ),
            (None, Some(opening)) => format!("no connection within {waited}{opening}"),
            (None, None) => format!("no answer within {waited}"),
        };
        Status::new(Code::ERPCTIMEDOUT, text)
    }

    /// Cancels the remaining attempts, and adds the statistics.
    pub(super) fn finish(&mut self, result: Result<Decoded, Status>) -> Result<RawResponse, Status> {
        self.cancel();
        if result.is_err() {
            self.stats.latency = self.started.elapsed();
        }
        let stats = std::mem::take(&mut self.stats);
        let inner = &self.channel.inner;
        let mut result = match result {
            Ok(decoded) => Ok(decoded.with_stats(stats)),
            Err(status) => {
                inner.counters.failed.fetch_add(1, Ordering::Relaxed);
                Err(status.with_stats(stats))
            }
        };
        self.observers.end(&mut result);
        if result.is_err() {
            self.drop_stream();
        }
        result
    }

    #[cold]
    fn end_live(&mut self, outcome: Outcome) {
        let latency = self.started.elapsed();
        self.live.iter_mut().filter_map(Option::take).for_each(|mut attempt| attempt.ended(outcome, latency));
    }

    fn cancel(&mut self) {
        self.is_new = false;
        if self.is_live() {
            self.end_live(Outcome::Cancelled);
        }
        self.leave_line();
    }

    fn leave_line(&mut self) {
        if std::mem::take(&mut self.in_line) {
            self.channel.inner.stop_waiting(self.number);
        }
    }
}

impl Drop for CallState {
    fn drop(&mut self) {
        self.cancel();
        self.drop_stream();
        let Self { observers, stats, started, .. } = self;
        observers.dropped(|| CallStats { latency: started.elapsed(), ..std::mem::take(stats) });
    }
}
