//! The frames and limits of a window that grows. `ucrpc-proto` has the policy, and `streams/window.rs` applies it.

use ucrpc_transport::__private::window::Note;

use super::{Stream, StreamConfig};
use crate::wire::StreamFrameMeta;
use crate::wire::control::Control;

impl Stream {
    /// Returns true if the program has left the window alone, and the peer is ucrpc.
    pub(crate) fn may_grow(&self) -> bool {
        self.grows && self.takes_grants().is_some()
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Sets how far this side may write ahead.
    pub(crate) fn set_window(&mut self, bytes: u64) {
        self.config.window = bytes;
    }

    /// Lets the peer write so many default windows ahead.
    pub(crate) fn accept_scale(&mut self, scale: u64) {
        self.max_unconsumed = self.config.max_unconsumed.saturating_add((scale - 1) * StreamConfig::default().window);
    }

    pub(crate) fn note_frame(&self, note: Note) -> Option<StreamFrameMeta> {
        let (control, number) = Control::from_note(note);
        Some(control.to(self.takes_grants()?, number))
    }
}
