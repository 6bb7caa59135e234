//! Answers a client's hello.

use std::sync::Arc;

use super::{Agreed, Invited, Negotiation, Next, Stage, chooses_rails};
use crate::{
    Error, FallbackReason, Result,
    open::{
        setup::Cx,
        terms::{Terms, introduce},
    },
    proto::{
        hello::{self, ClientHello, Message, Reject, Want},
        negotiate::{self, Answer, Local, Policy, RejectCode},
    },
    shared::dispatcher,
};

impl Negotiation {
    pub(super) fn on_hello(&mut self, cx: &mut Cx<'_>, hello: &ClientHello, bytes: &[u8]) -> Result<Next> {
        self.recall_origin(cx, bytes);
        cx.setup.route.is_rdma_required = crate::proto::hello::has_demand(bytes);
        cx.setup.peer_insists = hello.want == Want::Ucx;
        if self.invite_for(cx, hello).is_some() {
            self.check_supply(cx, hello.max_message);
        }
        let direct = self.check_for_proxy(cx, bytes);
        // A client in another network namespace cannot reach the Unix socket either.
        let invite = self.invite_for(cx, hello).filter(|_| direct.is_ok());
        // A client may want TCP now, and something faster later.
        let may_wait = cx.setup.policy == Policy::Auto && hello.want == Want::Auto;
        let tcp_first = may_wait && hello.supported_features & negotiate::TCP_FIRST != 0;
        // Before the answer, because the client's next connection may be placed as soon as it has read that.
        cx.core.placed.set_stays(invite.is_none());
        if let Some(invite) = invite.filter(|_| !tcp_first) {
            // Another dispatcher may get the client as soon as it has read this.
            let _expected = self.expect_client(cx);
            let _origin = self.remember_origin(cx, bytes);
            self.socket.say(&Message::ShmInvite(invite.0))?;
            self.stage = Stage::Invited(Invited { hello: hello.clone(), bytes: bytes.to_vec(), _expected, _origin });
            return Ok(Next::Wait);
        }
        let mut local = self.local(cx);
        local.ucx = local.ucx.and_then(|ability| direct.map(|()| ability));
        let terms = Terms::from(hello);
        match negotiate::answer(&local, hello) {
            Answer::Reject { code, text } => self.reject(code, text),
            answer if tcp_first && (invite.is_some() || matches!(answer, Answer::Challenge(..))) => {
                self.faster_possible = true;
                cx.core.placed.set_stays(false);
                local.supported_features |= negotiate::TCP_FIRST;
                self.accept_tcp(cx, &local, terms, None)
            }
            Answer::AcceptTcp(reason) => self.accept_tcp(cx, &local, terms, reason),
            Answer::Challenge(lanes, trust) => {
                let on_one_path = chooses_rails(local.supported_features & hello.supported_features, lanes);
                let Some(place) = self.place_with_worker(cx, on_one_path) else {
                    return self.challenge(local, hello, bytes, lanes, &trust);
                };
                self.socket.inbox = [bytes, &self.socket.inbox].concat()[..].into();
                Ok(Next::Stream(Agreed { elsewhere: Some(place), ..Agreed::default() }))
            }
        }
    }

    /// Another dispatcher for a client that will use UCX, if a listener that adds dispatchers cannot afford a worker on this one. The
    /// first ones have the workers. A client that has declined an invitation stays, because the next dispatcher would invite it again.
    fn place_with_worker(&self, cx: &Cx<'_>, on_one_path: bool) -> Option<Arc<dispatcher::Shared>> {
        let (_, listener) = cx.core.accepted.as_ref()?;
        if listener.more_places.get().is_none() || cx.setup.fallback.is_some() {
            return None;
        }

        let limits = crate::ucx::worker_limits()?;
        let workers = if on_one_path { limits.on_one_path } else { limits.on_all_ports };
        let (with, without) = listener.places().split_at_checked(workers.max(1))?;
        if without.iter().all(|place| place.id != cx.io.shared.id) {
            return None;
        }
        with.iter().min_by_key(|place| place.staying.get()).cloned()
    }

    pub(super) fn reject(&mut self, code: RejectCode, text: String) -> Result<Next> {
        let error = Error::new(code.kind(), format!("rejected the client: {text}"));
        // The socket is closed right after this. The peer still receives what fits into the socket's buffer.
        let _ = self.socket.say(&Message::Reject(Reject { code: code.to_wire(), text }));
        let _ = self.socket.stream.shutdown(std::net::Shutdown::Write);
        Err(error)
    }

    pub(super) fn accept_tcp(
        &mut self,
        cx: &Cx<'_>,
        local: &Local,
        terms: Terms,
        reason: Option<FallbackReason>,
    ) -> Result<Next> {
        let reason = cx.setup.fallback.clone().or(reason);
        let accept = local.accept_tcp(reason.as_ref(), cx.core.key.index, cx.core.key.generation);
        self.socket.say_bytes(&introduce(hello::encode(&Message::Accept(accept))))?;
        if self.shares_memory(cx) { self.share(cx, terms) } else { Ok(Next::native(terms, reason)) }
    }
}
