//! The pause on TCP after open connections over RDMA have broken.
//!
//! A path can pass the handshake and still lose large packets, or those of one rail. Each new connection over it would fail
//! further calls. The first break causes no pause, because a server that has crashed looks the same.

use std::time::{Duration, Instant};

use ucrpc_transport::Transport;

use crate::client::retry::Backoff;

/// The pauses between attempts if both sides have RDMA, and it did not work.
pub(super) const BROKEN: Backoff =
    Backoff { first: Duration::from_secs(30), max: Duration::from_secs(600), jitter: 0.2 };

/// Earlier breaks are forgotten after this long without another one.
const FORGOTTEN: Duration = Duration::from_secs(3600);

/// The recent breaks of a subchannel's connections over RDMA.
#[derive(Default)]
pub(super) struct Breaks {
    count: u32,
    /// When the pause after the last one ends.
    until: Option<Instant>,
}

impl Breaks {
    /// Notes that a connection has broken. Returns the pause that this begins, if any.
    pub(super) fn note(&mut self, transport: &Transport, now: Instant) -> Option<Duration> {
        if !is_rdma(transport) {
            return None;
        }
        if self.until.is_some_and(|until| now >= until + FORGOTTEN) {
            self.count = 0;
        }

        let pause = (self.count > 0).then(|| BROKEN.delay(self.count));
        self.count = self.count.saturating_add(1);
        self.until = Some(now + pause.unwrap_or_default());
        pause
    }

    /// For how much longer connections stay on TCP.
    pub(super) fn pause(&self, now: Instant) -> Option<Duration> {
        self.until.filter(|until| now < *until).map(|until| until - now)
    }
}

fn is_rdma(transport: &Transport) -> bool {
    matches!(transport, Transport::Ucx(lanes) if lanes.contains("_verbs/") || lanes.contains("_mlx5/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_begins_with_the_second_break_and_doubles_until_the_path_has_been_sound() {
        let rdma = Transport::Ucx("rc_mlx5/mlx5_0:1".into());
        let mut breaks = Breaks::default();
        let mut now = Instant::now();

        for (life, most) in [(0, 0), (1, 30), (3599, 60), (1, 120), (1, 240), (1, 480), (1, 600), (3600, 0), (1, 30)] {
            now += Duration::from_secs(life);
            for other in [Transport::Tcp, Transport::SharedMemory, Transport::Ucx("posix".into())] {
                assert_eq!(breaks.note(&other, now), None);
            }
            assert_eq!(breaks.pause(now), None);

            let pause = breaks.note(&rdma, now);
            assert_eq!(breaks.pause(now), pause);
            let pause = pause.unwrap_or_default();
            assert!((most * 3 / 4..=most).contains(&pause.as_secs()), "{pause:?} instead of {most} s");
            now += pause;
        }
    }
}
