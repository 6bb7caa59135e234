//! Flow control and keepalives as programs of tonic expect them from HTTP/2. They begin when both sides have sent their settings.
//!
//! A stream may exceed its *narrow* window only while the connection is within its window. So a wide stream cannot take the budget on
//! which the narrow windows of the others depend.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;

use super::account::Credit;
use super::link::Link;
use super::terms::CREDIT;
use crate::mux::core::{OpeningEnd, StreamCore, Streams};
use crate::mux::received::FRAME_COST;
use crate::wire::control::Control;
use crate::wire::{GRANT, StreamFrameKind, StreamFrameMeta};
use crate::{Code, Status};

impl Streams {
    /// The reason for the connection's end, if the tunnel's keepalive has ended it.
    pub(crate) fn expiry(&self) -> Option<Status> {
        self.link.as_ref()?.expiry()
    }

    /// Returns true if both sides have sent their settings.
    pub(crate) fn has_credit(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.windows().is_some())
    }

    /// Handles a frame of a connection that has a link.
    #[inline(never)]
    pub(in crate::mux) fn on_tunnel_frame(
        self: &Arc<Self>,
        link: &Link,
        meta: &StreamFrameMeta,
        data: Bytes,
    ) -> Option<OpeningEnd> {
        if data.is_empty() {
            link.note_automatic_frame();
        }

        match Control::of(meta) {
            Some((Control::Settings, window)) => {
                if self.budget.get().is_none() {
                    link.on_settings(window);
                    self.start_credit();
                }
            }
            _ if link.windows().is_none() => return self.deliver(meta, data),
            Some((Control::Wide, number)) => link.on_wide(number != 0),
            Some((Control::Ping, number)) => link.on_ping(number),
            Some((Control::Pong, number)) => link.on_pong(number),
            Some(_) => return self.deliver(meta, Bytes::new()),
            // Credit limits the number of messages, and a grant would make a window of short ones smaller.
            None if meta.kind == GRANT => {}
            None => {
                if !link.credit.has_room() {
                    self.get(meta.stream_id).inspect(|stream| stream.check_credit(&link.credit, meta, data.len()));
                }
                return self.deliver(meta, data);
            }
        }
        None
    }
}

impl StreamCore {
    /// Breaks the stream of a frame for which there is no room, if its writer cannot have had credit.
    #[cold]
    fn check_credit(self: &Arc<Self>, credit: &Credit, meta: &StreamFrameMeta, len: usize) {
        let state = self.lock();
        let is_kept = len > 0 || matches!(meta.kind, StreamFrameKind::Data | StreamFrameKind::End);
        let has_pass = state.passes.given == state.awaited() && state.received.len() == 0;
        if !is_kept || (has_pass && state.received.cost < CREDIT) || credit.overdraw(len as u64 + FRAME_COST) {
            return;
        }

        self.lose_unread(state, Status::new(Code::ELIMIT, "the peer has sent more messages than its credit allows"));
    }

    /// See [`crate::tunnel::forge_pass`].
    pub(crate) fn forge_pass(&self) {
        let mut state = self.lock();
        state.passes.held = state.grants.written() + 1;
    }

    /// See [`crate::tunnel::stop_reading`].
    pub(crate) fn stop_reading(&self) {
        self.lock().received.discard();
    }

    /// Waits while the peer has narrowed the stream's window, and that part is full.
    pub(crate) async fn wait_for_window(&self) {
        let Some((link, windows)) = self.table.link.as_ref().and_then(|link| Some((link, link.windows()?))) else {
            return;
        };
        if self.lock().wire.unacknowledged() < link.window_now(windows) {
            return;
        }

        Box::pin(async {
            let mut widened = pin!(link.widened.notified());
            poll_fn(|cx| {
                while widened.as_mut().poll(cx).is_ready() {
                    widened.set(link.widened.notified());
                }
                let mut state = self.lock();
                if state.end.is_some() || state.wire.has_room_in(link.window_now(windows)) {
                    return Poll::Ready(());
                }
                state.writer = Some(cx.waker().clone());
                Poll::Pending
            })
            .await;
        })
        .await;
    }
}
