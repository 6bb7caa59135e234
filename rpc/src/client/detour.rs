//! A connection of its own for the calls whose credentials a channel with several connections has replaced.
//!
//! Such a call cannot make the channel leave the connections that it is offered. It would close one after the other, and newer calls
//! would be the first on each successor.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use ucrpc_transport::__private::Mutex;

use super::credentials::Credentials;
use super::subchannel::{Connector, Found, Picked, Subchannel};
use crate::Status;

/// The detours of a channel.
#[derive(Default)]
pub(super) struct Detours(Mutex<Vec<Weak<Detour>>>);

impl Detours {
    /// Dials the server of `picked`, unless an earlier call with these credentials has done so. Calls of a pool share no detour.
    pub(super) fn to(&self, picked: &Picked, credentials: &Credentials, channel: &dyn Connector) -> Arc<Detour> {
        let main = &picked.conn.subchannel;
        let fits = |it: &Arc<Detour>| it.credentials == *credentials && it.subchannel.name == main.name;
        let mut all = self.0.lock();
        all.retain(|detour| detour.strong_count() > 0);
        let shared = all.iter().filter(|_| !main.queue.is_pooled).filter_map(Weak::upgrade).find(fits);
        let detour = shared.unwrap_or_else(|| {
            let detour = Arc::new(Detour { subchannel: main.detour(picked.tried), credentials: credentials.clone() });
            all.push(Arc::downgrade(&detour));
            detour
        });
        drop(all);

        detour.subchannel.connect(channel, false);
        detour
    }
}

/// Calls hold it until their requests have left. Its connection then closes after their answers.
pub(super) struct Detour {
    subchannel: Arc<Subchannel>,
    credentials: Credentials,
}

impl Detour {
    /// The connection, if it is open.
    pub(super) fn pick(&self, for_stream: bool) -> Option<Picked> {
        self.subchannel.pick(for_stream)
    }

    /// Waits for the connection, but not for a server that cannot be reached, because the channel may have another.
    pub(super) fn poll_pick(
        &self,
        channel: &dyn Connector,
        call: u64,
        for_stream: bool,
        cx: &Context<'_>,
    ) -> Poll<Result<Picked, Status>> {
        self.subchannel.queue.join(call, cx.waker());
        let result = match self.subchannel.find(channel, for_stream, call) {
            Found::Open(picked) => Ok(picked),
            Found::Down(cause) => Err(cause),
            Found::Opening | Found::Taken => match self.subchannel.snapshot().cause {
                Some(cause) if self.subchannel.is_down() => Err(cause),
                _ => return Poll::Pending,
            },
        };
        self.subchannel.queue.leave(call);
        Poll::Ready(result)
    }
}

impl Drop for Detour {
    fn drop(&mut self) {
        self.subchannel.shut_down();
    }
}
