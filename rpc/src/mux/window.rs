//! Applies the [policy for windows](ucrpc_transport::__private::window) to a stream over TCP.

use std::sync::{Arc, MutexGuard, Weak};
use std::time::Instant;

use ucrpc_transport::__private::window::{Account, Note, REVIEW_INTERVAL, Reader, Writer, distance, unsent};
use ucrpc_transport::Dispatcher;

use super::core::{StreamCore, wake};
use super::state::StreamState;
use crate::wire::StreamFrameMeta;
use crate::wire::control::Control;
use crate::wire::stream::StreamConfig;

impl StreamCore {
    /// Wakes a writer that has waited for its window, and asks for a larger one if the link was idle meanwhile.
    #[inline(never)]
    pub(super) fn on_writable(self: &Arc<Self>, mut state: MutexGuard<'_, StreamState>) {
        let sender = &self.table.sender;
        if state.wire.may_grow() && distance(sender).is_some() {
            let (position, stuck) = (state.wire.acknowledged(), state.outbox.stuck() as u64);
            let writer = state.windows.writer.get_or_insert_with(|| Writer::new(StreamConfig::default().window).into());
            let request = writer.on_unblocked(position, || stuck + unsent(sender));
            self.tell_note(&mut state, request);
        }
        wake(state);
    }

    /// Handles a frame if it is about the window's size, or about a pass.
    #[inline(never)]
    pub(super) fn on_note(self: &Arc<Self>, mut state: MutexGuard<'_, StreamState>, meta: &StreamFrameMeta) {
        let note = match Control::of(meta) {
            Some((control @ (Control::Blocked | Control::Pass), number)) => {
                return self.on_pass_frame(state, control, number);
            }
            control => control.and_then(|(control, number)| control.note(number)),
        };
        match note.filter(|_| state.wire.may_grow() && !state.is_gated()) {
            Some(Note::Limited) => self.on_limited(&mut state),
            Some(Note::Resize(scale)) => {
                let Some(writer) = &mut state.windows.writer else { return };
                let confirmation = writer.on_resize(scale);
                let window = writer.window();
                log!(trace, stream = state.wire.id(), window, "a stream's window changes its size");
                state.wire.set_window(window);
                self.tell_note(&mut state, confirmation);
                wake(state);
            }
            Some(Note::Resized) => state.windows.reader.iter_mut().for_each(|reader| reader.on_resized()),
            None => {}
        }
    }

    fn on_limited(&self, state: &mut StreamState) {
        let (Some(budget), Some(distance)) = (self.table.budget.get(), distance(&self.table.sender)) else { return };
        let account = self.table.reading.account.get_or_init(|| Account::new(budget.reserve.clone(), distance));

        let new = || Reader::new(StreamConfig::default().window, account.clone()).into();
        state.windows.reader.get_or_insert_with(new).on_limited(Instant::now());
    }

    /// Lets the policy resize the window in which the peer writes.
    #[inline(never)]
    pub(super) fn review_window(self: &Arc<Self>, state: &mut StreamState) {
        let Some(reader) = state.windows.measuring() else { return };
        let mut unconsumed = state.wire.unconsumed();
        if state.end.is_some() {
            reader.on_end();
            // The messages may have been dropped.
            unconsumed = unconsumed.min(state.received.cost);
        }

        let resize = reader.poll(Instant::now(), unconsumed);
        state.wire.accept_scale(reader.held());
        if reader.has_grown() && !std::mem::replace(&mut state.windows.has_timer, true) {
            let (this, dispatcher) = (Arc::downgrade(self), self.dispatcher().clone());
            self.dispatcher().spawn_task(move || Self::review_window_later(this, dispatcher));
        }
        self.tell_note(state, resize);
    }

    async fn review_window_later(this: Weak<Self>, dispatcher: Dispatcher) {
        let due = Instant::now() + REVIEW_INTERVAL;
        dispatcher.sleep_until(due).await;

        // The timers of a dispatcher that stops do not wait any more.
        if let Some(this) = this.upgrade().filter(|_| Instant::now() >= due) {
            let mut state = this.lock();
            state.windows.has_timer = false;
            this.review_window(&mut state);
        }
    }

    fn tell_note(self: &Arc<Self>, state: &mut StreamState, note: Option<Note>) {
        if let Some(meta) = note.and_then(|note| state.wire.note_frame(note)) {
            self.tell(state, &meta);
        }
    }
}
