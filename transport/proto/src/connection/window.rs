//! Lets a default window grow while it limits a TCP link. Streams, a connection's credit and the credit of tonic's tunnel share this.
//!
//! A window is a multiple of its default, the *unit*. That multiple is its *scale*.
//!
//! 1. The [`Writer`] asks for more if it has waited for the window while its socket had nothing to send. If the link is full, a larger
//!    window would only lengthen the queue in front of other calls.
//! 2. The [`Reader`] times *rounds*, in each of which the application consumes one window. It then sets the window to twice what
//!    the application consumes in the connection's shortest round. So the window doubles for as long as the rate follows, and it
//!    falls with the rate. It grows only if the application has spent a good part of the round waiting for data.
//! 3. All but the first unit is borrowed from a [`Reserve`]. It returns there when the writer has confirmed a smaller window, and
//!    the application has consumed the excess.
//!
//! A peer that does not know the [`Note`]s ignores the request and makes none, so its windows stay as they are.
//!
//! The reader does not use the kernel's round trip, which ends at a proxy, and omits the time that a message spends on a capped flow.
//! Doubling for every reader that keeps up would put 20 MiB in front of the other calls on a slow link.

mod reader;
mod reserve;
#[cfg(test)]
mod tests;

pub use self::reader::{REVIEW_INTERVAL, Reader};
pub use self::reserve::{Account, Distance, Reserve};

/// No window grows beyond this, bytes. It is enough for 7 Gb/s at 70 ms.
pub const MAX_WINDOW: u64 = 64 << 20;

/// A link is idle if less than one part in so many of the window waits to be sent.
const IDLE_PART: u64 = 8;

/// The most confirmations that a peer can cause without reading anything.
const MAX_ANSWERS: u64 = 1024;

/// What the two ends of a window tell each other. Notes keep their order with the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Note {
    /// From the writer: the window limits it.
    Limited,
    /// From the reader: the window now has this scale. No other one follows before the confirmation.
    Resize(u64),
    /// From the writer: all later data keeps to that window.
    Resized,
}

impl Note {
    /// The payload of a CREDIT frame.
    pub fn encode(self) -> [u8; 2] {
        match self {
            Self::Limited => [0, 0],
            Self::Resize(scale) => [1, scale.try_into().unwrap_or(u8::MAX)],
            Self::Resized => [2, 0],
        }
    }

    /// `None` for a payload that has no meaning yet.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        match *payload {
            [0, 0] => Some(Self::Limited),
            [1, scale] => Some(Self::Resize(scale.into())),
            [2, 0] => Some(Self::Resized),
            _ => None,
        }
    }
}

/// The writer's end of a window.
#[derive(Debug)]
pub struct Writer {
    unit: u64,
    scale: u64,
    /// The position from which it may ask again.
    asks_from: u64,
    /// How many more changes it takes. One request can lead to a larger window, and to every step back from there.
    answers: u64,
}

impl Writer {
    pub fn new(unit: u64) -> Self {
        Self { unit, scale: 1, asks_from: 0, answers: 0 }
    }

    pub fn scale(&self) -> u64 {
        self.scale
    }

    pub fn window(&self) -> u64 {
        self.scale * self.unit
    }

    /// The reader has made room for which the writer was waiting, after `position` bytes in all. `unsent` returns the bytes that wait
    /// for the link.
    pub fn on_unblocked(&mut self, position: u64, unsent: impl FnOnce() -> u64) -> Option<Note> {
        if position < self.asks_from || unsent() >= self.window() / IDLE_PART {
            return None;
        }

        self.asks_from = position + self.window() / 2;
        self.answers = (self.answers + MAX_WINDOW / self.unit).min(MAX_ANSWERS);
        Some(Note::Limited)
    }

    /// Takes the reader's [`Note::Resize`], and returns the confirmation. It ignores one that no request explains.
    pub fn on_resize(&mut self, scale: u64) -> Option<Note> {
        self.answers = self.answers.checked_sub(1)?;
        self.scale = scale.clamp(1, MAX_WINDOW / self.unit);
        Some(Note::Resized)
    }
}
