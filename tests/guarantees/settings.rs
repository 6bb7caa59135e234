//! What a seed decides before the first step.

use std::time::Duration;

/// One step of the script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Act {
    Small,
    Put,
    Get,
    /// Several calls at once.
    Burst,
    /// A call whose handler waits before it answers.
    Slow,
    /// A typed stream from the server.
    Download,
    /// Typed streams to the server, whose handlers may be slow to read them.
    Upload,
    /// Messages on the byte stream, which is opened if necessary.
    Write,
    Close,
    /// The byte stream is closed behind more messages than a slow link carries in a connection's `linger`.
    SlowClose,
    Cancel,
    Token,
    /// The server's interceptor refuses one of the next calls, as a server might while it hands a shard over.
    Intercept,
    /// The server stops gracefully, and its successor already listens.
    Restart,
    /// The server stops at once, and its successor already listens.
    Kill,
    /// The server does not run for a while.
    Pause,
    /// The next connection is closed before its handshake.
    Refuse,
    CutMain,
    CutSide,
    /// One direction of a socket is late, but too briefly for anybody to call it silent.
    DelayMain,
    /// One direction of a socket is held back for up to several seconds.
    HoldMain,
    HoldSide,
    /// A balancer forgets a side connection on which nothing is under way. It drops its bytes for a while, and then resets it.
    ForgetSide,
    /// A main connection stalls for good inside the proxy.
    Stall,
    Sleep,
    /// Waits until all calls have ended, and then for long enough that connections rest.
    Idle,
}

/// Where a relay stands between the script's channel and the handlers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RelayAt {
    /// The faults hit the relay's channel and its workers.
    Client,
    /// The faults hit the relay's server and its callers.
    Server,
}

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) acts: Vec<Act>,
    /// The address is `auto://`, and not `tcp://`.
    pub(crate) has_handshake: bool,
    /// Each connection over TCP is soon replaced by one over shared memory.
    pub(crate) has_faster: bool,
    pub(crate) is_concurrent: bool,
    pub(crate) has_retries: bool,
    pub(crate) first_backoff: Duration,
    pub(crate) outage_timeout: Option<Duration>,
    pub(crate) max_age: Option<Duration>,
    pub(crate) max_age_grace: Option<Duration>,
    pub(crate) max_concurrency: Option<usize>,
    /// The server has room for only a few unread uploads, and its handlers stall while they read them.
    pub(crate) has_small_quota: bool,
    /// The server checks tokens often, and each one expires soon after the channel has got the next.
    pub(crate) has_expiring_tokens: bool,
    pub(crate) has_short_timeouts: bool,
    pub(crate) has_short_send_queue: bool,
    pub(crate) flows: usize,
    pub(crate) relay: Option<RelayAt>,
}

pub(crate) fn one_in(count: u8) -> bool {
    fastrand::u8(..count) == 0
}

/// A time of up to 2^`most_bits` microseconds. Short times are as likely as long ones.
pub(crate) fn time(most_bits: u32) -> Duration {
    Duration::from_micros(fastrand::u64(..1 << fastrand::u32(6..=most_bits)))
}

impl Settings {
    pub(crate) fn draw() -> Self {
        use Act::*;
        let has_handshake = !one_in(4);
        let is_concurrent = one_in(3);

        let mut acts = vec![Small, Put, Get, Burst, Download, Write, Close, Cancel, Token, DelayMain, Sleep];
        acts.retain(|_| !one_in(3));
        acts.extend(fastrand::choice([Small, Put, Burst]));
        // A fault excuses errors, so most seeds have few of them.
        acts.extend(
            [Refuse, CutMain, CutSide, HoldMain, HoldSide, Stall, Pause, Idle].into_iter().filter(|_| one_in(5)),
        );
        acts.extend(one_in(3).then_some(Intercept));
        acts.extend(one_in(8).then_some(SlowClose));
        // Only a concurrent server has side connections for calls.
        acts.extend([CutSide, HoldSide, ForgetSide].into_iter().filter(|_| is_concurrent && one_in(3)));
        // These would bring a concurrent server's workers into play, which run in real time.
        acts.extend([Slow, Slow, Upload, Restart, Restart, Kill].into_iter().filter(|_| !is_concurrent && one_in(3)));

        let max_age = one_in(3).then(|| Duration::from_millis(40) + time(20));

        let has_small_quota = acts.contains(&Upload) && fastrand::bool();

        Self {
            has_handshake,
            has_faster: has_handshake && one_in(3),
            is_concurrent,
            has_retries: !one_in(3),
            first_backoff: time(20).max(time(20)),
            outage_timeout: one_in(3).then_some(Duration::from_secs(30)),
            max_age,
            max_age_grace: (max_age.is_some() && one_in(3)).then(|| Duration::from_millis(40) + time(17)),
            max_concurrency: (acts.contains(&Slow) && one_in(2)).then(|| fastrand::usize(2..6)),
            has_small_quota,
            // A full quota holds a renewal back for longer than the former token lives.
            has_expiring_tokens: acts.contains(&Token) && !has_small_quota && fastrand::bool(),
            has_short_timeouts: fastrand::bool(),
            has_short_send_queue: fastrand::bool(),
            flows: fastrand::usize(..4),
            relay: one_in(4).then(|| if is_concurrent || fastrand::bool() { RelayAt::Client } else { RelayAt::Server }),
            acts,
        }
    }
}
