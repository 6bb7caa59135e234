//! Ties shared memory and UCX to the TLS session in which both sides agreed on them.
//!
//! Every process of the host can find the server's Unix socket. So each side shows a secret of the session there, before its
//! first other message. For UCX, a third secret enters the MACs. A proxy that ends TLS has another session with each side, so
//! their data keeps passing through it.

use sha2::{Digest, Sha256};

use super::{Negotiation, Next};
use crate::{
    Error, ErrorKind, FallbackReason, Result,
    open::setup::Cx,
    proto::{
        auth::{Transcript, Trust},
        hello::Message,
        negotiate::{self, RejectCode},
    },
    shared::listener::Expected,
    tls::Proof,
};

const OTHER_SESSION: &str = "the two sides do not have the same TLS 1.3 session: a proxy may be between them";

/// Proofs are compared by their hashes, so that the time of a comparison says nothing about them.
fn digest(proof: &Proof) -> Proof {
    Sha256::digest(proof).into()
}

impl Negotiation {
    /// Lets the client of this session come to the Unix socket once.
    pub(super) fn expect_client(&self, cx: &Cx<'_>) -> Option<Expected> {
        let (session, (_, listener)) = (self.session()?, cx.core.accepted.as_ref()?);
        let digest = digest(&session.shm_client);
        listener.invited().insert(digest, session.clone());
        Some(Expected { listener: listener.clone(), digest })
    }

    /// Checks the secret that the peer shows on the Unix socket.
    pub(super) fn on_session_proof(&mut self, cx: &Cx<'_>, proof: &Proof) -> Result<Next> {
        let shown = digest(proof);
        self.proven = match &cx.core.accepted {
            Some((_, listener)) => listener.invited().remove(&shown),
            None => self.inviter.clone().filter(|session| digest(&session.shm_server) == shown),
        };
        match &self.proven {
            None => self.not_proven(cx),
            Some(_) if cx.dials() => Ok(Next::Wait),
            Some(session) => self.socket.say(&Message::Proof(session.shm_server)).map(|()| Next::Wait),
        }
    }

    /// Fails if the peer wants shared memory, and has not shown the secret that it needs for that.
    pub(super) fn check_proven(&mut self, cx: &Cx<'_>) -> Result<()> {
        let is_needed = cx.core.config.tls.as_ref().is_some_and(|tls| cx.dials() || !tls.0.also_plain);
        if is_needed && self.shares_memory(cx) && self.proven.is_none() {
            self.not_proven(cx).map(drop)
        } else {
            Ok(())
        }
    }

    fn not_proven(&mut self, cx: &Cx<'_>) -> Result<Next> {
        if cx.dials() {
            return Err(Error::new(ErrorKind::Refused, OTHER_SESSION));
        }
        self.reject(RejectCode::Refused, OTHER_SESSION.to_owned())
    }

    /// Fails if TLS forbids this connection to use UCX.
    pub(super) fn tls_allows_ucx(&self, cx: &Cx<'_>) -> Result<(), FallbackReason> {
        if self.session().is_some() && !cx.core.config.tls.as_ref().is_some_and(|tls| tls.0.trust_rdma) {
            return Err(FallbackReason::Disabled("TLS does not encrypt rdma: allow it with Tls::trust_rdma".into()));
        }
        Ok(())
    }

    /// Begins the conversation whose MACs lead to UCX.
    pub(super) fn transcript(&self, trust: &Trust, hello: &[u8]) -> Transcript {
        let secret = self.session().map_or(&[][..], |session| &session.ucx);
        Transcript::new(trust, &[secret, hello].concat())
    }

    /// Why a MAC of that conversation is wrong. Both sides have compared the ids of their keys before.
    pub(super) fn wrong_mac(&self) -> FallbackReason {
        if self.session().is_some() { FallbackReason::Failed(OTHER_SESSION.into()) } else { negotiate::no_common_key() }
    }
}
