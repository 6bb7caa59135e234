//! One measurement while it runs: when it ends, what it timed, what failed.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    time::{Duration, Instant},
};

use measure::Tally;
use tokio::sync::Semaphore;
use ucrpc::{Code, Status};

use super::tasks::yield_now;
use crate::{
    exit::{Exit, Failure},
    out::Progress,
};

/// A measurement in progress. The local tasks that make the calls share it.
pub(crate) struct Run {
    start: Instant,
    end: Instant,
    tally: RefCell<Tally>,
    /// Latencies since [`Self::take_recent`].
    recent: Option<RefCell<Tally>>,
    broken: RefCell<Option<Failure>>,
    is_broken: Cell<bool>,
    progress: RefCell<Progress>,
    next_tick: Cell<Instant>,
}

impl Run {
    /// Starts a measurement that takes `time`.
    pub(crate) fn begin(time: Duration, progress: Progress) -> Rc<Self> {
        Rc::new(Self::new(time, progress, None))
    }

    /// As [`Self::begin`], but also collects for [`Self::take_recent`].
    pub(crate) fn begin_live(time: Duration, progress: Progress) -> Rc<Self> {
        Rc::new(Self::new(time, progress, Some(RefCell::default())))
    }

    fn new(time: Duration, progress: Progress, recent: Option<RefCell<Tally>>) -> Self {
        let start = Instant::now();
        Self {
            start,
            end: start + time,
            tally: RefCell::default(),
            recent,
            broken: RefCell::new(None),
            is_broken: Cell::new(false),
            progress: RefCell::new(progress),
            next_tick: Cell::new(start),
        }
    }

    /// Whether another message is to be sent at `now`.
    pub(crate) fn goes_on(&self, now: Instant) -> bool {
        now < self.end && !self.is_broken.get()
    }

    /// Whether a failure has ended the measurement.
    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.get()
    }

    pub(crate) fn start(&self) -> Instant {
        self.start
    }

    /// Counts a message that took from `start` to `now`. Returns whether to send another one.
    pub(crate) fn done(&self, start: Instant, now: Instant) -> bool {
        self.time(start, now);
        self.tally.borrow_mut().count += 1;
        self.goes_on(now)
    }

    /// Counts a call that failed. Returns whether to make another one. A lost connection ends the measurement, because the
    /// time without a server says nothing about the server.
    pub(crate) fn failed(&self, status: &Status, start: Instant, now: Instant) -> bool {
        {
            let mut tally = self.tally.borrow_mut();
            tally.elapsed = now - self.start;
            tally.error(status.to_string());
        }
        match status.code() {
            // It took at least this long.
            Code::ERPCTIMEDOUT => self.time(start, now),
            Code::ECONNRESET
            | Code::EEOF
            | Code::EFAILEDSOCKET
            | Code::ECONNREFUSED
            | Code::EHOSTDOWN
            | Code::ECONNABORTED
            | Code::ENOTCONN
            | Code::EPIPE
            | Code::ETIMEDOUT => {
                let count = self.tally.borrow().count;
                let after = (now - self.start).as_secs_f64();
                self.fail(
                    Failure::new(
                        Exit::Lost,
                        format!("the connection was lost after {count} calls and {after:.1} s: {status}"),
                    )
                    .hint("check whether the server still runs, and what it printed"),
                );
            }
            // These will fail every time.
            Code::ENOSERVICE | Code::ENOMETHOD | Code::EREQUEST | Code::ERPCAUTH | Code::EMSGSIZE => {
                self.fail(Failure::new(Exit::Bad, status.to_string()));
            }
            _ => {}
        }
        self.goes_on(now)
    }

    /// Ends the measurement.
    pub(crate) fn fail(&self, failure: Failure) {
        self.is_broken.set(true);
        self.broken.borrow_mut().get_or_insert(failure);
    }

    /// Counts a call that was due at `due` and never made.
    pub(crate) fn unsent(&self, due: Instant, now: Instant) {
        self.time(due, now);
        self.tally.borrow_mut().unsent += 1;
    }

    fn time(&self, start: Instant, now: Instant) {
        let mut tally = self.tally.borrow_mut();
        let latency = now.saturating_duration_since(start);
        tally.time(latency);
        tally.elapsed = now - self.start;
        if let Some(recent) = &self.recent {
            let mut recent = recent.borrow_mut();
            recent.time(latency);
            recent.count += 1;
        }
        if now >= self.next_tick.get() {
            self.next_tick.set(now + Duration::from_millis(50));
            self.progress.borrow_mut().time();
        }
    }

    /// The latencies since the last call of this method.
    pub(crate) fn take_recent(&self) -> Option<Tally> {
        self.recent.as_ref().map(RefCell::take)
    }

    /// Shows a text next to the progress bar.
    pub(crate) fn say(&self, text: String) {
        self.progress.borrow().say(text);
    }

    /// Returns what was found, or the failure that ended the measurement.
    pub(crate) fn finish(&self) -> Result<Tally, Failure> {
        match self.broken.take() {
            Some(failure) => Err(failure),
            None => Ok(self.tally.take()),
        }
    }
}

/// Messages that come back in the order in which they were sent, with a limit on how many are in flight.
pub(crate) struct Flight {
    room: Semaphore,
    /// When each was sent. `None` follows the last one.
    sent: RefCell<VecDeque<Option<Instant>>>,
}

impl Flight {
    pub(crate) fn new(depth: usize) -> Self {
        Self { room: Semaphore::new(depth), sent: RefCell::new(VecDeque::with_capacity(depth + 1)) }
    }

    /// Waits until another message may be sent, and notes the time. Returns `false` if the measurement is over.
    pub(crate) async fn launch(&self, run: &Run) -> bool {
        if let Ok(permit) = self.room.acquire().await {
            permit.forget();
        }
        let now = Instant::now();
        let goes_on = run.goes_on(now);
        self.sent.borrow_mut().push_back(goes_on.then_some(now));
        goes_on
    }

    /// Whether to wait for another message. Returns `false` when the last one is back.
    pub(crate) async fn is_in_progress(&self) -> bool {
        loop {
            if let Some(first) = self.sent.borrow().front() {
                return first.is_some();
            }
            // Happens only at the start and the end, until the writer has had its turn.
            yield_now().await;
        }
    }

    /// Counts the oldest message, which is back.
    pub(crate) fn land(&self, run: &Run) {
        if let Some(Some(start)) = self.sent.borrow_mut().pop_front() {
            run.done(start, Instant::now());
        }
        self.room.add_permits(1);
    }
}
