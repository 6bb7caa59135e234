//! A stream's ends of its two [windows](super::window). They read the clock only after the peer has asked for a larger one.

use std::time::Instant;

use ucrpc_transport::__private::window::{Reader, Writer};

/// Each end exists from the first time that its window is full.
#[derive(Default)]
pub(super) struct Windows {
    pub(super) writer: Option<Box<Writer>>,
    pub(super) reader: Option<Box<Reader>>,
    pub(super) has_timer: bool,
}

impl Windows {
    #[inline]
    pub(super) fn on_wait(&mut self) {
        if let Some(reader) = self.measuring() {
            reader.on_wait(Instant::now());
        }
    }

    #[inline]
    pub(super) fn on_arrival(&mut self) {
        if let Some(reader) = &mut self.reader {
            reader.on_arrival(Instant::now);
        }
    }

    #[inline]
    pub(super) fn on_consumed(&mut self, len: usize) {
        if let Some(reader) = &mut self.reader {
            reader.on_consumed(len as u64);
        }
    }

    #[inline]
    pub(super) fn measuring(&mut self) -> Option<&mut Reader> {
        self.reader.as_deref_mut().filter(|reader| reader.is_measuring())
    }
}
