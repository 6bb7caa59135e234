//! Pings that a task of the peer's runtime must answer. The transport's own would not notice a runtime that is stuck.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::config::Pings;
use crate::alarm::until;
use crate::mux::credit::outlet::Outlet;
use crate::wire::control::Control;

/// The interval and the timeout pass in so many steps. If this process is paused itself, it loses only one of them.
const STEPS: u32 = 4;

/// A peer that has sent this many bytes in a step is at work, and its answer waits behind its messages.
const BUSY: u64 = 64 << 10;

pub(crate) struct Keepalive {
    outlet: Arc<Outlet>,
    /// The peer's ping that a task is about to answer, or 0.
    asked: AtomicU64,
    /// The last ping that the peer has answered.
    answered: watch::Sender<u64>,
    /// How many of the peer's frames its dispatcher may have sent without its runtime.
    pub(crate) automatic_frames: AtomicU64,
    pub(crate) has_expired: AtomicBool,
}

impl Keepalive {
    pub(crate) fn new(outlet: Arc<Outlet>) -> Arc<Self> {
        let (asked, answered, automatic_frames, has_expired) = Default::default();
        Arc::new(Self { outlet, asked, answered, automatic_frames, has_expired })
    }

    pub(crate) fn on_ping(self: &Arc<Self>, number: u64, runtime: &Handle) {
        if number == 0 || self.asked.swap(number, SeqCst) != 0 {
            return;
        }

        // A runtime that is stuck must not keep the connection's descriptors.
        let this = Arc::downgrade(self);
        runtime.spawn(async move {
            let Some(this) = this.upgrade() else { return };
            this.outlet.send(Control::Pong, this.asked.swap(0, SeqCst));
        });
    }

    pub(crate) fn on_pong(&self, number: u64) {
        self.answered.send_replace(number);
    }

    /// Pings until the connection ends, and aborts it if an answer is missing.
    pub(crate) async fn run(
        self: Arc<Self>,
        pings: Pings,
        has_given_up: Arc<AtomicBool>,
        is_wanted: impl Fn() -> bool,
    ) {
        let sender = &self.outlet.sender;
        let interval = pings.interval.max(Duration::from_millis(1));
        for number in 1.. {
            if !self.wait_for_silence(interval).await {
                return;
            }
            if is_wanted() && !self.ping(number, pings.timeout).await {
                self.has_expired.store(sender.is_open(), SeqCst);
                has_given_up.store(true, SeqCst);
                return sender.abort();
            }
        }
    }

    /// Waits until the peer's runtime has sent nothing for `interval`, as hyper does. Returns false if the connection ends first.
    async fn wait_for_silence(&self, interval: Duration) -> bool {
        let sender = &self.outlet.sender;
        let frames = || sender.stats().frames_received.saturating_sub(self.automatic_frames.load(SeqCst));

        let mut before = frames();
        let mut silent_steps = 0;
        while silent_steps < STEPS {
            if self.within(interval / STEPS, sender.closed()).await {
                return false;
            }

            let now = frames();
            silent_steps = if now > before { 0 } else { silent_steps + 1 };
            before = now;
        }
        true
    }

    /// Returns true if the peer has answered, or the connection has ended.
    async fn ping(&self, number: u64, timeout: Duration) -> bool {
        let sender = &self.outlet.sender;
        let mut answers = self.answered.subscribe();
        let mut answer = pin!(async { drop(answers.wait_for(|answered| *answered == number).await) });
        let mut closed = pin!(sender.closed());
        let mut either = poll_fn(|cx| match answer.as_mut().poll(cx) {
            Poll::Pending => closed.as_mut().poll(cx).map(drop),
            ready => ready,
        });
        self.outlet.send(Control::Ping, number);

        let mut silent_steps = 0;
        while silent_steps < STEPS {
            let before = sender.stats();
            if self.within(timeout / STEPS, &mut either).await {
                return true;
            }

            let now = sender.stats();
            let has_backlog = self.outlet.is_waiting(Control::Ping) || sender.queued().1 >= BUSY;
            let is_queued = has_backlog && now.bytes_sent > before.bytes_sent;
            if !is_queued && now.bytes_received < before.bytes_received + BUSY {
                silent_steps += 1;
            }
        }
        false
    }

    async fn within(&self, time: Duration, event: impl Future) -> bool {
        until(&self.outlet.sender.dispatcher(), Instant::now().checked_add(time), pin!(event)).await.is_some()
    }
}
