//! Notices over TCP that a peer without heartbeat has disappeared. The kernel's keepalive does so only while no data is under way,
//! and for data it tries for a quarter of an hour.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd},
    time::{Duration, Instant},
};

use socket2::SockRef;

use crate::{
    Error, ErrorKind, Keepalive, Result,
    os::{self, TcpInfo},
    tcp,
};

/// What the kernel has said about the peer.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    /// When to ask next. `None` if nobody needs to know.
    pub(crate) asks_at: Option<Instant>,
    /// Since when the peer has not answered.
    unanswered: Option<Instant>,
}

impl Answers {
    /// For a connection that opens now.
    pub(crate) fn new(keepalive: Option<Keepalive>, now: Instant) -> Self {
        let interval = keepalive.map(|keepalive| keepalive.interval).filter(|interval| !interval.is_zero());
        Self { asks_at: interval.and_then(|interval| now.checked_add(interval)), unanswered: None }
    }

    /// Forgets what the kernel has said, because nobody has asked it for a while.
    pub(crate) fn forget(&mut self) {
        self.unanswered = None;
    }

    /// Asks the kernel if it is time.
    ///
    /// # Errors
    /// The peer has not answered for too long.
    pub(crate) fn check(&mut self, stream: &impl AsFd, keepalive: Option<Keepalive>, now: Instant) -> Result<()> {
        let Some(keepalive) = keepalive.filter(|_| self.asks_at.is_some_and(|at| now >= at)) else { return Ok(()) };
        self.asks_at = now.checked_add(keepalive.interval);
        self.judge(TcpInfo::of(&stream.as_fd()).unanswered(), keepalive, now)
    }

    /// `heard` says how long ago the peer has acknowledged anything, if it owes an answer. On a busy connection, it nearly
    /// always does. On an idle one, its last answer is old.
    fn judge(&mut self, heard: Option<Duration>, keepalive: Keepalive, now: Instant) -> Result<()> {
        let Some(heard) = heard else {
            self.unanswered = None;
            return Ok(());
        };
        let silence = now.saturating_duration_since(*self.unanswered.get_or_insert(now)).min(heard);
        if silence < keepalive.deadline {
            return Ok(());
        }
        let text = format!("the peer has acknowledged nothing for {} ms", silence.as_millis());
        Err(Error::new(ErrorKind::TimedOut, text))
    }
}

/// Watches the peer of a TCP socket that the application has [taken](crate::Connection::take_socket).
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct SocketWatch(Answers, Option<Keepalive>);

impl SocketWatch {
    /// Turns the kernel's keepalive on or off.
    pub fn new(socket: BorrowedFd<'_>, keepalive: Option<Keepalive>) -> io::Result<Self> {
        let (socket, keepalive) = (SockRef::from(&socket), keepalive.filter(|keepalive| !keepalive.interval.is_zero()));
        match &keepalive {
            Some(keepalive) => tcp::set_keepalive(&socket, keepalive)?,
            None => {
                os::limit_retransmissions(&socket, None);
                socket.set_keepalive(false)?;
            }
        }
        Ok(Self(Answers::new(keepalive, Instant::now()), keepalive))
    }

    /// Fails if the peer has not acknowledged data for too long. Call it at least once in each interval.
    pub fn check(&mut self, socket: BorrowedFd<'_>, now: Instant) -> Result<()> {
        self.0.check(&socket, self.1, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_lost_that_owes_an_answer_and_says_nothing() {
        let (start, keepalive, ms) = (Instant::now(), Keepalive::default(), Duration::from_millis);
        let judge = |heard: fn(u64) -> Option<u64>| {
            let mut answers = Answers::default();
            let looks = (0..100).map(|look| look * 600);
            looks.into_iter().find(|at| answers.judge(heard(*at).map(ms), keepalive, start + ms(*at)).is_err())
        };
        assert_eq!(judge(|_| None), None, "idle");
        assert_eq!(judge(|_| Some(3)), None, "busy");
        assert_eq!(judge(|at| Some(60_000 + at)), Some(2400), "lost after a pause");
        assert_eq!(judge(|at| (at % 1200 == 0).then_some(60_000)), None, "slow");
    }

    /// A time that has passed would wake the dispatcher again and again.
    #[test]
    fn nobody_asks_without_keepalive() {
        let now = Instant::now();
        let every = |interval| Some(Keepalive { interval, ..Keepalive::default() });
        assert_eq!(Answers::new(None, now).asks_at, None);
        assert_eq!(Answers::new(every(Duration::ZERO), now).asks_at, None);
        let (_peer, stream) = tcp::Stream::pair().expect("a pair");
        let (second, keepalive) = (Duration::from_secs(1), every(Duration::from_secs(1)));
        let mut answers = Answers::new(keepalive, now);
        for later in [1, 2] {
            answers.check(&stream, keepalive, now + second * later).expect("no tcp");
            assert_eq!(answers.asks_at, Some(now + second * (later + 1)));
        }
    }
}
