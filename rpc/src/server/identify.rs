//! Finds out who a client is, for every protocol.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ucrpc_transport::Dispatcher;

use super::runtime;
use super::shared::{ServerInner, Verdict};
use crate::alarm::Alarm;
use crate::call::{Identity, Peer};
use crate::{Code, Status};

/// How long an authenticator may wait. A connection is not read meanwhile, so nothing else would end it.
const PATIENCE: Duration = Duration::from_secs(10);

/// The longest name of a client, in characters. It may come from the client's credentials.
const NAME: usize = 128;

impl ServerInner {
    /// Notes the name of a client for the list of connections.
    fn name_client(&self, connection: Option<usize>, identity: &Identity) {
        let (Some(naming), Some(connection)) = (&self.naming, connection) else { return };
        if let Ok(Some(name)) = runtime::guard(self, || naming(identity)) {
            self.life.name_client(connection, name.chars().take(NAME).collect::<String>().into());
        }
    }

    /// Asks the application who a client is. `None` if the server lets everybody in.
    pub(crate) fn identify(self: &Arc<Self>, credentials: Bytes, peer: &Peer, on: &Dispatcher) -> Option<Identifying> {
        let (verify, peer) = (self.authenticator.clone()?, peer.clone());
        Some(Identifying {
            server: self.clone(),
            connection: peer.connection_id(),
            verdict: Some(Box::pin(async move { verify(credentials, peer).await })),
            dispatcher: on.clone(),
            alarm: Alarm::default(),
            until: None,
        })
    }
}

/// A running authenticator. It fails with `ERPCAUTH` if the client is refused, and with `EAGAIN` if it could not decide.
pub(crate) struct Identifying {
    server: Arc<ServerInner>,
    connection: Option<usize>,
    /// `None` only while this is dropped.
    verdict: Option<Verdict>,
    dispatcher: Dispatcher,
    alarm: Alarm,
    until: Option<Instant>,
}

impl Future for Identifying {
    type Output = Result<Identity, Status>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { server, connection, verdict, dispatcher, alarm, until } = self.get_mut();
        let _runtime = server.handlers.enter();
        let poll = || verdict.as_mut().map_or(Poll::Pending, |verdict| verdict.as_mut().poll(cx));
        let found = match runtime::guard(server, poll) {
            Ok(Poll::Ready(Ok(identity))) => Ok(identity),
            Ok(Poll::Ready(Err(status))) if is_undecided(status.code()) => Err(undecided(status.message())),
            Ok(Poll::Ready(Err(status))) | Err(status) => Err(refused(&status)),
            Ok(Poll::Pending) => {
                let until = *until.get_or_insert_with(|| Instant::now() + PATIENCE);
                ready!(alarm.poll(dispatcher, Some(until), cx));
                Err(undecided(&format!("its authenticator gave no answer in {PATIENCE:?}")))
            }
        };
        let found = found.inspect(|identity| server.name_client(*connection, identity));
        Poll::Ready(found.map_err(|status| server.refusal(status)))
    }
}

impl Drop for Identifying {
    fn drop(&mut self) {
        let (verdict, _runtime) = (self.verdict.take(), self.server.handlers.enter());
        let _ = runtime::guard(&self.server, move || drop(verdict));
    }
}

/// Whether an authenticator's error is about the service that it asked, and says nothing about the client.
fn is_undecided(code: Code) -> bool {
    code.is_retryable() || code == Code::ERPCTIMEDOUT
}

fn undecided(why: &str) -> Status {
    Status::unavailable(format!("the server cannot check credentials now: {why}"))
}

pub(super) fn refused(status: &Status) -> Status {
    Status::unauthenticated(status.message().to_owned())
}
