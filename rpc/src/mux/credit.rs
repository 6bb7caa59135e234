//! Flow control for a whole connection, so that writers wait when too many messages lie unread. Calls go on meanwhile.
//!
//! - A message takes *credit* from its connection. The reader refunds that while it has room: within the connection's window, or
//!   else within a budget that connections share.
//! - A message for which the application waits gets a *pass*, and needs no credit. So unread streams never stop one that is read.
//!
//! A connection has credit from its first stream whose settings name a kind on both sides. In [tonic's tunnel](tunnel), the settings of
//! the connection start it. Elsewhere a client's writers wait for a first refund, which a server withholds while it has far too much unread.

pub(super) mod account;
pub(super) mod link;
pub(crate) mod outlet;
pub(super) mod terms;
mod tunnel;

use std::sync::{Arc, MutexGuard, Weak};
use std::time::{Duration, Instant};

use ucrpc_transport::Dispatcher;

use self::account::Credit;
use self::outlet::Outlet;
use self::terms::Terms;
use super::core::{StreamCore, Streams, wake};
use super::received::{AtLimit, Budget};
use super::state::StreamState;
use crate::wire::control::Control;

/// How many waiting writers a refund wakes at once. While credit is left, twice as many follow after each [`WAKE_INTERVAL`].
const FIRST_WOKEN: usize = 32;

const WAKE_INTERVAL: Duration = Duration::from_millis(1);

impl Streams {
    /// The peer has shown that it keeps to the credit. Without the tunnel's settings it has an ordinary one, whose budget has a limit.
    pub(super) fn start_credit(&self) -> &Arc<Credit> {
        self.credit.get_or_init(|| {
            if let Some(link) = self.link.as_ref().filter(|link| link.windows().is_some()) {
                self.budget.get_or_init(|| link.credit.budget.clone());
                link.credit.concede();
                return link.credit.clone();
            }
            let budget = self.budget.get_or_init(|| Budget::of(&self.dispatcher, AtLimit::WritersWait));
            Credit::new(Terms::ORDINARY, Outlet::new(self.sender.clone()), budget.clone(), self.reading.clone())
        })
    }

    /// Handles a frame about the connection's credit.
    #[cold]
    pub(super) fn on_control(self: &Arc<Self>, control: Control, number: u64) {
        // These can come before the response that would start the credit.
        let starts = matches!(control, Control::Spent | Control::Refund);
        let Some(credit) = (if starts { Some(self.start_credit()) } else { self.credit.get() }) else { return };
        let mut waiting = credit.on_control(control, number).into_iter();
        self.wake_writers(credit, waiting.by_ref().take(FIRST_WOKEN));
        if waiting.len() > 0 {
            let (this, dispatcher) = (Arc::downgrade(self), self.dispatcher.clone());
            self.dispatcher.spawn_task(move || Self::wake_later(this, dispatcher, waiting));
        }
    }

    fn wake_writers(&self, credit: &Credit, ids: impl Iterator<Item = i64>) {
        for id in ids {
            credit.forget(id);
            let writer = self.get(id).and_then(|stream| stream.lock().writer.take());
            writer.into_iter().for_each(std::task::Waker::wake);
        }
    }

    /// Wakes more writers for as long as the earlier ones leave credit. The others stay registered for the next refund.
    async fn wake_later(this: Weak<Self>, dispatcher: Dispatcher, mut waiting: std::vec::IntoIter<i64>) {
        let mut count = FIRST_WOKEN;
        while waiting.len() > 0 {
            dispatcher.sleep_until(Instant::now() + WAKE_INTERVAL).await;
            let Some(this) = this.upgrade() else { return };
            let Some(credit) = this.credit.get().filter(|credit| !credit.is_used_up()) else { return };
            count *= 2;
            this.wake_writers(credit, waiting.by_ref().take(count));
        }
    }
}

impl StreamCore {
    /// The peer's message with this number waits for credit, or this side's needs none.
    pub(super) fn on_pass_frame(&self, mut state: MutexGuard<'_, StreamState>, control: Control, number: u64) {
        if control == Control::Blocked {
            state.passes.wanted = number;
        } else {
            state.passes.held = number;
        }
        wake(state);
    }

    /// The application has taken messages, which may allow a refund.
    pub(crate) fn review_credit(&self) {
        self.table.credit.get().into_iter().for_each(Credit::on_taken);
    }

    /// The application waits for the next message, so that needs no credit.
    #[inline]
    pub(super) fn give_pass(self: &Arc<Self>, state: &mut StreamState) {
        let number = state.awaited();
        if state.passes.wanted == number && state.passes.given != number {
            std::hint::cold_path();
            state.passes.given = number;
            if let Some(peer) = state.wire.peer_id() {
                self.tell(state, &Control::Pass.to(peer, number));
            }
        }
    }
}

impl StreamState {
    /// The number of the message that the application takes next.
    #[inline]
    fn awaited(&self) -> u64 {
        self.grants.taken() + 1
    }

    #[inline]
    fn has_pass(&self) -> bool {
        self.passes.held == self.grants.written() + 1
    }

    /// Returns true if the connection's credit allows the next message, which has `len` bytes.
    #[inline]
    pub(super) fn has_credit(&self, table: &Streams, len: usize) -> bool {
        table.credit.get().is_none_or(|credit| credit.covers(len, self.wire.config().window) || self.has_pass())
    }

    /// Like [`Self::has_credit`], but after false, the writer is woken when that may have changed. It must flush the outbox.
    #[inline]
    pub(super) fn ask_for_credit(&mut self, stream: &StreamCore, len: usize) -> bool {
        self.has_credit(&stream.table, len) || self.wait_for_credit(stream, len)
    }

    #[cold]
    fn wait_for_credit(&mut self, stream: &StreamCore, len: usize) -> bool {
        // If the window is full too, the reader has messages and would give no pass. Its feedback wakes the writer.
        let (Some(credit), true) = (stream.table.credit.get(), self.wire.has_room()) else { return false };
        let number = self.grants.written() + 1;
        if std::mem::replace(&mut self.passes.asked, number) != number {
            self.passes.ticket = credit.ticket();
            self.wire.peer_id().into_iter().for_each(|to| self.outbox.push(Control::Blocked.to(to, number).to_frame()));
        }
        credit.wait(stream.id, self.passes.ticket);
        self.has_credit(&stream.table, len)
    }

    /// Takes the credit for the next message, or for a pack of `len` bytes.
    #[inline]
    pub(super) fn take_credit(&mut self, table: &Streams, len: usize) {
        if let Some(credit) = table.credit.get().filter(|_| !self.has_pass()) {
            self.unreported.add(credit, len);
        }
    }
}
