//! A connection of its own for the calls whose credentials a channel with several connections has replaced.
//!
//! Such a call cannot make the channel leave the connections that it is offered. It would close one after the other, and newer calls
//! would be the first on each successor.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use super::{Found, Picked, State, Subchannel};
use crate::Status;
use crate::client::credentials::Credentials;
use crate::client::inner::ChannelInner;
use crate::client::subchannels::Search;

/// Calls hold it until their requests have left. Its connection then closes after their answers.
pub(in crate::client) struct Detour {
    subchannel: Arc<Subchannel>,
    credentials: Credentials,
}

impl Detour {
    /// Dials the server of `picked`, unless an earlier call with these credentials has done so. Calls of a pool share no detour.
    pub(in crate::client) fn new(channel: &Arc<ChannelInner>, picked: &Picked, credentials: &Credentials) -> Arc<Self> {
        let main = &picked.conn.subchannel;
        let mut detours = main.detours.lock();
        detours.retain(|detour| detour.strong_count() > 0);
        let mut shared = detours.iter().filter(|_| !main.queue.is_pooled).filter_map(Weak::upgrade);
        let detour = shared.find(|detour| detour.credentials == *credentials).unwrap_or_else(|| {
            let mut subchannel = Subchannel::new(main.endpoint.clone(), picked.tried, &main.queue, None, None);
            Arc::get_mut(&mut subchannel).expect("nobody else has it yet").is_detour = true;
            let detour = Arc::new(Self { subchannel, credentials: credentials.clone() });
            detours.push(Arc::downgrade(&detour));
            detour
        });
        drop(detours);

        detour.subchannel.connect(channel, false);
        detour
    }

    /// The connection, if it is open.
    pub(in crate::client) fn pick(&self, search: &Search) -> Option<Picked> {
        self.subchannel.pick(search.waits_for_upgrade())
    }

    /// Like [`ChannelInner::poll_pick`], but it never waits for a server that cannot be reached, because the channel may have another.
    pub(in crate::client) fn poll_pick(
        &self,
        channel: &Arc<ChannelInner>,
        call: u64,
        search: &Search,
        cx: &Context<'_>,
    ) -> Poll<Result<Picked, Status>> {
        channel.queue.join(call, cx.waker());
        let result = match self.subchannel.find(channel, search.waits_for_upgrade(), call) {
            Found::Open(picked) => Ok(picked),
            Found::Down(cause) => Err(cause),
            Found::Opening | Found::Taken => match &self.subchannel.lock().state {
                State::TransientFailure { cause, .. } => Err(cause.clone()),
                _ => return Poll::Pending,
            },
        };
        channel.queue.leave(call);
        Poll::Ready(result)
    }
}

impl Drop for Detour {
    fn drop(&mut self) {
        self.subchannel.shut_down();
    }
}
