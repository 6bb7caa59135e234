//! Flow control and keepalives for a whole connection, as programs of tonic expect them from HTTP/2.
//!
//! Other streams fail when too many messages lie unread. Here, writers wait instead, while calls and pings go on:
//!
//! - A message takes *credit* from its connection. The reader refunds that while it has room: within the connection's window, or
//!   else within a budget that connections share.
//! - A stream may exceed its *narrow* window only while the connection is within its window. So
//!   a wide stream cannot take the budget on which the narrow windows of the others depend.
//! - A message for which the application waits gets a *pass*, and needs no credit. So unread streams never stop one that is read.
//!
//! All of this begins when both sides have sent their settings.

mod allowance;
pub(super) mod link;
pub(crate) mod outlet;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use self::link::{CREDIT, Link, Spending, Windows};
use super::core::{OpeningEnd, StreamCore, Streams, wake};
use super::received::FRAME_COST;
use super::state::StreamState;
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
    pub(super) fn on_tunnel_frame(&self, link: &Arc<Link>, meta: &StreamFrameMeta, data: Bytes) -> Option<OpeningEnd> {
        if data.is_empty() {
            link.note_automatic_frame();
        }

        match Control::of(meta) {
            Some((Control::Settings, window)) => {
                if self.budget.set(link.budget.clone()).is_ok() {
                    link.on_settings(window);
                }
            }
            _ if link.windows().is_none() => return self.deliver(meta, data),
            Some((Control::Blocked, number)) => {
                let stream = self.get(meta.stream_id)?;
                let mut state = stream.lock();
                state.passes.wanted = number;
                wake(state);
            }
            Some((Control::Pass, number)) => {
                let stream = self.get(meta.stream_id)?;
                let mut state = stream.lock();
                state.passes.held = number;
                wake(state);
            }
            Some((control, number)) => link.on_control(control, number),
            // Credit limits the number of messages, and a grant would make a window of short ones smaller.
            None if meta.kind == GRANT => {}
            None => {
                if !link.has_room() {
                    self.get(meta.stream_id).inspect(|stream| stream.check_credit(link, meta, data.len()));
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
    fn check_credit(self: &Arc<Self>, link: &Link, meta: &StreamFrameMeta, len: usize) {
        let state = self.lock();
        let is_kept = len > 0 || matches!(meta.kind, StreamFrameKind::Data | StreamFrameKind::End);
        let has_pass = state.passes.given == state.awaited() && state.received.len() == 0;
        if !is_kept || (has_pass && state.received.cost < CREDIT) || link.overdraw(len as u64 + FRAME_COST) {
            return;
        }

        self.lose_unread(state, Status::new(Code::ELIMIT, "the peer has sent more messages than its credit allows"));
    }

    /// See [`crate::tunnel::stop_reading`].
    pub(crate) fn stop_reading(&self) {
        self.lock().received.discard();
    }

    /// Call this after each attempt to read, which has registered the reader's waker if it `waits`.
    pub(crate) fn after_tunnel_read(self: &Arc<Self>, waits: bool) {
        let Some(link) = &self.table.link else { return };
        if !waits {
            return link.on_taken();
        }

        let mut state = self.lock();
        let number = state.awaited();
        if state.passes.wanted == number && state.passes.given != number {
            state.passes.given = number;
            // Both sides of a pushed stream have the same id.
            self.tell(&mut state, &Control::Pass.to(self.id, number));
        }
    }

    /// Waits until a message of `len` bytes may leave, or the stream has ended. Drop the result when the transport has the message.
    pub(crate) async fn take_credit(self: &Arc<Self>, len: usize) -> Option<Spending> {
        let link = self.table.link.as_ref()?;
        let windows = link.windows()?;
        let cost = len as u64 + FRAME_COST;

        if self.lock().wire.unacknowledged() >= link.window_now(windows) {
            Box::pin(self.wait_for_window(link, windows)).await;
        }
        match link.try_spend(cost) {
            Some(spending) => Some(spending),
            None => Box::pin(self.wait_for_credit(link, cost)).await,
        }
    }

    /// This comes first, so that a stream whose window is full holds no credit.
    async fn wait_for_window(&self, link: &Link, windows: Windows) {
        let mut widened = pin!(link.widened.notified());
        poll_fn(|cx| {
            while widened.as_mut().poll(cx).is_ready() {
                widened.set(link.widened.notified());
            }
            self.poll_as_writer(cx, |state| state.wire.has_room_in(link.window_now(windows)))
        })
        .await;
    }

    async fn wait_for_credit(self: &Arc<Self>, link: &Arc<Link>, cost: u64) -> Option<Spending> {
        poll_fn(|cx| self.poll_as_writer(cx, |state| !state.is_gated())).await;
        let number = {
            let mut state = self.lock();
            let number = state.grants.written() + 1;
            self.tell(&mut state, &Control::Blocked.to(self.id, number));
            number
        };

        let mut spending = pin!(link.spend(cost));
        poll_fn(|cx| match spending.as_mut().poll(cx) {
            Poll::Pending => self.poll_as_writer(cx, |state| state.passes.held == number).map(|()| None),
            ready => ready,
        })
        .await
    }

    fn poll_as_writer(&self, cx: &Context<'_>, is_ready: impl FnOnce(&mut StreamState) -> bool) -> Poll<()> {
        let mut state = self.lock();
        if state.end.is_some() || is_ready(&mut state) {
            return Poll::Ready(());
        }
        state.writer = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl StreamState {
    /// The number of the message that the application takes next.
    fn awaited(&self) -> u64 {
        self.grants.taken() + 1
    }
}
