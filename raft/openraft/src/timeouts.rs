//! Lengthens the timeout of calls that are repeated until they are answered, while their peer is slow.
//!
//! With a fixed timeout, a slow link stops all progress: each call is given up just before it has crossed, and its next copy starts over.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use ucrpc::{Code, Status};

/// The timeout becomes this many times as long as the slowest call has taken.
const MARGIN: u32 = 3;

/// Timeouts alone lengthen the timeout up to this. The peer may be frozen instead of slow, and openraft purges no entry that is in flight.
const WITHOUT_ANSWERS: Duration = Duration::from_secs(45);

/// Slow answers lengthen the timeout up to this. A full send queue of 64 MiB takes 9 minutes at 1 Mbit/s.
const LONGEST: Duration = Duration::from_secs(600);

/// The usual timeout returns when no call has been slow for the long timeout plus this.
const MEMORY: Duration = Duration::from_secs(60);

/// The timeout for the calls to one peer. By default, it is the caller's usual one until a call has timed out.
#[derive(Default)]
pub struct AdaptiveTimeout {
    usual: Option<Duration>,
    state: Mutex<Option<Lengthened>>,
}

#[derive(Clone, Copy)]
struct Lengthened {
    /// The caller's, or else how long the first call that timed out had waited.
    usual: Duration,
    timeout: Duration,
    until: Instant,
}

impl AdaptiveTimeout {
    /// One that already grows when answers come near the `usual` timeout. Behind a long queue, the first timeout is too late: all calls
    /// in that queue time out too, and their copies double it.
    pub fn new(usual: Duration) -> Self {
        Self { usual: Some(usual), state: Mutex::default() }
    }

    /// The timeout for a call that begins `now`, or `None` for the usual one.
    pub fn get(&self, now: Instant) -> Option<Duration> {
        self.state.lock().unwrap().filter(|long| now < long.until).map(|long| long.timeout)
    }

    /// Notes the result of a call that ran from `began` until `now`. Errors other than timeouts say nothing about the peer's speed.
    pub fn note<T>(&self, began: Instant, now: Instant, result: &Result<T, Status>) {
        let took = now - began;
        let mut state = self.state.lock().unwrap();
        let known = state.filter(|long| now < long.until);
        let (usual, limit) = match (result, self.usual.or(known.map(|long| long.usual))) {
            (Err(status), usual) if status.code() == Code::ERPCTIMEDOUT => (usual.unwrap_or(took), WITHOUT_ANSWERS),
            (Ok(_), Some(usual)) if took > usual / MARGIN => (usual, LONGEST),
            _ => return,
        };

        let timeout = (MARGIN * took).min(limit).max(known.map_or(usual, |long| long.timeout));
        *state = Some(Lengthened { usual, timeout, until: now + timeout + MEMORY });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWER: Option<Code> = None;
    const TIMEOUT: Option<Code> = Some(Code::ERPCTIMEDOUT);

    /// Makes calls one after the other, each with its seconds and its error. Returns the timeout after each, or 0 for the usual one.
    fn timeouts<const N: usize>(calls: [(u64, Option<Code>); N]) -> [u64; N] {
        let adaptive = AdaptiveTimeout::default();
        let mut now = Instant::now();
        calls.map(|(seconds, error)| {
            let began = now;
            now += Duration::from_secs(seconds);
            adaptive.note(began, now, &error.map_or(Ok(()), |code| Err(Status::new(code, ""))));
            adaptive.get(now).map_or(0, |timeout| timeout.as_secs())
        })
    }

    #[test]
    fn a_silent_peer_gets_a_bounded_time_and_never_less_than_the_usual() {
        assert_eq!(timeouts([(5, TIMEOUT), (15, TIMEOUT), (45, TIMEOUT), (45, TIMEOUT)]), [15, 45, 45, 45]);
        assert_eq!(timeouts([(100, TIMEOUT), (100, TIMEOUT)]), [100, 100]);
        assert_eq!(timeouts([(4, ANSWER), (4, Some(Code::ELOGOFF))]), [0, 0]);
    }

    #[test]
    fn a_known_timeout_grows_before_any_call_has_reached_it() {
        let adaptive = AdaptiveTimeout::new(Duration::from_secs(30));
        let began = Instant::now();
        let after = |seconds| {
            let now = began + Duration::from_secs(seconds);
            adaptive.note(began, now, &Ok(()));
            adaptive.get(now).map(|timeout| timeout.as_secs())
        };
        assert_eq!([9, 14, 28].map(after), [None, Some(42), Some(84)]);
    }

    #[test]
    fn slow_answers_lengthen_the_timeout_and_quick_ones_end_that() {
        assert_eq!(timeouts([(5, TIMEOUT), (14, ANSWER), (40, ANSWER), (1, ANSWER)]), [15, 42, 120, 120]);
        assert_eq!(timeouts([(45, TIMEOUT), (44, ANSWER), (130, ANSWER), (380, ANSWER)]), [45, 132, 390, 600]);

        let after =
            |seconds| timeouts::<100>(std::array::from_fn(|at| if at == 0 { (5, TIMEOUT) } else { (seconds, ANSWER) }));
        assert_eq!((after(1)[70], after(1)[99], after(4)[99]), (15, 0, 15));
    }
}
