//! Checks that a frame continues to arrive after it has begun. It may take any time, as long as it makes progress.

use std::time::{Duration, Instant};

use crate::{Error, ErrorKind, Result};

/// How often to check unfinished frames while other frames wait for the memory that they occupy.
const CROWDED: Duration = Duration::from_secs(1);
/// The fraction of its memory that an unfinished frame must then receive between two checks. For a frame of 64 MiB,
/// this means 256 kB/s. So a peer can't occupy memory and then keep it by sending a few bytes.
const CROWDED_SHARE: u64 = 256;

/// Watches the unfinished frame of one connection.
#[derive(Debug, Default)]
pub struct Unfinished(Option<Begun>);

#[derive(Debug)]
struct Begun {
    usual: Span,
    crowded: Span,
    /// How many frames had found no memory when `crowded` began.
    refused: u64,
}

/// Bytes that have arrived since a point in time.
#[derive(Debug, Clone, Copy)]
struct Span {
    since: Instant,
    bytes: u64,
}

/// The state of the memory pool when a frame is checked.
#[derive(Debug, Clone, Copy)]
pub struct Memory {
    /// Bytes of memory that this frame occupies.
    pub held: u64,
    /// How many frames found no memory because of unfinished ones.
    pub refused: u64,
}

impl Unfinished {
    /// `bytes` were read. `ended` says whether a frame ended among them, and `begun` whether another one is unfinished
    /// now.
    #[inline]
    pub fn on_read(&mut self, now: Instant, bytes: u64, ended: bool, begun: bool, refused: u64) {
        match &mut self.0 {
            _ if !begun => self.0 = None,
            Some(frame) if !ended => {
                frame.usual.bytes += bytes;
                frame.crowded.bytes += bytes;
            }
            frame => {
                let span = Span { since: now, bytes: 0 };
                *frame = Some(Begun { usual: span, crowded: span, refused });
            }
        }
    }

    /// Stops watching, because this side stops reading. Missing data is then not the peer's fault.
    pub fn pause(&mut self) {
        self.0 = None;
    }

    /// When to call [`check`](Self::check).
    pub fn next_timeout(&self, timeout: Duration) -> Option<Instant> {
        let frame = self.0.as_ref()?;
        let usual = frame.usual.since.checked_add(timeout);
        usual.into_iter().chain(frame.crowded.since.checked_add(CROWDED)).min()
    }

    /// Checks that the frame has progressed: by `least` bytes within `timeout`, and faster if memory is short.
    ///
    /// # Errors
    /// [`ErrorKind::TimedOut`] if it has not.
    pub fn check(&mut self, now: Instant, timeout: Duration, least: u64, memory: Memory) -> Result<()> {
        let Some(frame) = &mut self.0 else { return Ok(()) };
        frame.usual.check(now, timeout, least, " (`frame_timeout` and `frame_progress`)")?;
        if now.saturating_duration_since(frame.crowded.since) >= CROWDED {
            let share = if frame.refused == memory.refused { 0 } else { memory.held / CROWDED_SHARE };
            frame.crowded.check(now, CROWDED, share, " while others waited for memory")?;
            frame.refused = memory.refused;
        }
        Ok(())
    }
}

impl Span {
    /// Checks that at least `least` bytes arrived within `time`. Then the next such period begins.
    fn check(&mut self, now: Instant, time: Duration, least: u64, why: &str) -> Result<()> {
        if now.saturating_duration_since(self.since) < time {
            return Ok(());
        }
        if self.bytes < least {
            let (bytes, time) = (self.bytes, time.as_millis());
            let text = format!(
                "the peer began a frame and sent {bytes} bytes of the rest in {time} ms{why}: at least {least} are required"
            );
            return Err(Error::new(ErrorKind::TimedOut, text));
        }
        *self = Self { since: now, bytes: 0 };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    const ENOUGH: Memory = Memory { held: 64 << 20, refused: 0 };

    /// Simulates a peer that sends `bytes` per second, while 1000 bytes in ten seconds are required. Checks every
    /// second for a minute, and returns when the peer is given up. `refusals` frames per second find no memory.
    fn given_up_after(bytes: u64, refusals: u64) -> Option<u64> {
        let (start, mut frame) = (Instant::now(), Unfinished::default());
        frame.on_read(start, 12, false, true, 0);
        (1..60).find(|second| {
            let now = start + Duration::from_secs(*second);
            frame.on_read(now, bytes, false, true, 0);
            frame.check(now, TIMEOUT, 1000, Memory { refused: second * refusals, ..ENOUGH }).is_err()
        })
    }

    #[test]
    fn a_frame_may_take_long_only_if_it_progresses() {
        assert_eq!(given_up_after(0, 0), Some(10));
        assert_eq!(given_up_after(1, 0), Some(10));
        assert_eq!(given_up_after(99, 0), Some(10));
        assert_eq!(given_up_after(100, 0), None);
    }

    #[test]
    fn if_memory_is_short_large_frames_must_progress_faster() {
        assert_eq!(given_up_after(200_000, 1), Some(1));
        assert_eq!(given_up_after(300_000, 1), None);
    }

    #[test]
    fn silence_is_allowed_between_frames_and_while_this_side_does_not_read() {
        let (start, mut frame) = (Instant::now(), Unfinished::default());
        let late = start + 9 * TIMEOUT;
        frame.on_read(start, 100, true, false, 0);
        assert!(frame.check(late, TIMEOUT, 1, ENOUGH).is_ok());
        frame.on_read(start, 12, false, true, 0);
        frame.pause();
        assert!(frame.check(late, TIMEOUT, 1, ENOUGH).is_ok());
    }

    #[test]
    fn each_frame_has_its_own_time_limit() {
        let (start, mut frame) = (Instant::now(), Unfinished::default());
        frame.on_read(start, 12, false, true, 0);
        // The end of this frame and the beginning of another arrive just before the time is over.
        frame.on_read(start + TIMEOUT - Duration::from_secs(1), 20, true, true, 0);
        assert!(frame.check(start + TIMEOUT, TIMEOUT, 1000, ENOUGH).is_ok());
        assert!(frame.check(start + 2 * TIMEOUT, TIMEOUT, 1000, ENOUGH).is_err());
    }
}
