//! Finds out who a client is, for every protocol.

use std::future::poll_fn;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ucrpc_transport::Dispatcher;

use super::compare::compare_plain;
use crate::alarm::until;
use crate::call::{Identity, Peer};
use crate::server::execution::panics;
use crate::server::shared::{ServerInner, Verdict};
use crate::{Code, Status};

/// How long an authenticator may wait. A connection is not read meanwhile, so nothing else would end it.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The longest name of a client, in characters. It may come from the client's credentials.
const NAME: usize = 128;

impl ServerInner {
    /// Notes the name of a client for the list of connections.
    fn name_client(&self, connection: Option<usize>, identity: &Identity) {
        let (Some(naming), Some(connection)) = (&self.naming, connection) else { return };
        if let Ok(Some(name)) = panics::guard(self, || naming(identity)) {
            self.life.name_client(connection, name.chars().take(NAME).collect::<String>().into());
        }
    }

    /// Asks the authenticator who a client is. Fails with `ERPCAUTH` if the client is refused, and with `EAGAIN` if the authenticator
    /// could not decide.
    pub(in crate::server) async fn identify(
        &self,
        credentials: Bytes,
        peer: &Peer,
        on: &Dispatcher,
    ) -> Result<Identity, Status> {
        let found = self.ask(credentials, peer, on).await;
        found
            .inspect(|identity| self.name_client(peer.connection_id(), identity))
            .map_err(|status| self.refusal(status))
    }

    /// Returns the identity that `credentials` prove, if it equals the one that `peer` has.
    pub(super) async fn confirm(&self, credentials: Bytes, peer: &Peer, on: &Dispatcher) -> Option<Identity> {
        let known = peer.any_identity().filter(|known| self.can_compare(known))?;
        let found = self.ask(credentials, peer, on).await.ok()?;
        self.compare(known, &found)?.then_some(found)
    }

    pub(super) fn can_compare(&self, identity: &Identity) -> bool {
        self.compare(identity, identity).is_some()
    }

    fn compare(&self, one: &Identity, other: &Identity) -> Option<bool> {
        let by_program = || self.same_identity.as_ref().and_then(|compare| compare(one, other));
        panics::guard(self, by_program).ok()?.or_else(|| compare_plain(one, other))
    }

    async fn ask(&self, credentials: Bytes, peer: &Peer, on: &Dispatcher) -> Result<Identity, Status> {
        let verify = self.authenticator.as_ref().expect("only a server with an authenticator asks it");
        let mut asking = Asking { server: self, verdict: None };
        let verdict = poll_fn(|cx| {
            let (_runtime, ask) = (self.handlers.enter(), || verify(credentials.clone(), peer.clone()));
            panics::guard(self, || asking.verdict.get_or_insert_with(ask).as_mut().poll(cx))?
        });
        match until(on, Some(Instant::now() + TIMEOUT), verdict).await {
            Some(Ok(identity)) => Ok(identity),
            Some(Err(status)) if is_undecided(status.code()) => Err(undecided(status.message())),
            Some(Err(status)) => Err(refused(&status)),
            None => Err(undecided(&format!("its authenticator gave no answer in {TIMEOUT:?}"))),
        }
    }
}

/// Drops the authenticator's future as it would a handler: inside the runtime, and without letting a panic out.
struct Asking<'a> {
    server: &'a ServerInner,
    verdict: Option<Verdict>,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let (verdict, _runtime) = (self.verdict.take(), self.server.handlers.enter());
        let _ = panics::guard(self.server, move || drop(verdict));
    }
}

/// Whether an authenticator's error is about the service that it asked, and says nothing about the client.
fn is_undecided(code: Code) -> bool {
    code.is_retryable() || code == Code::ERPCTIMEDOUT
}

fn undecided(why: &str) -> Status {
    Status::unavailable(format!("the server cannot check credentials now: {why}"))
}

pub(in crate::server) fn refused(status: &Status) -> Status {
    Status::unauthenticated(status.message().to_owned())
}
