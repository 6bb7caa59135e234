//! Answers a client's hello.

use super::{Invited, Negotiation, Next, Stage};
use crate::{
    Error, FallbackReason, Result,
    open::{setup::Cx, terms::Terms},
    proto::{
        hello::{ClientHello, Message, Reject, Want},
        negotiate::{self, Answer, Local, Policy, RejectCode},
    },
};

impl Negotiation {
    pub(super) fn on_hello(&mut self, cx: &mut Cx<'_>, hello: &ClientHello, bytes: &[u8]) -> Result<Next> {
        if self.invite_for(cx, hello).is_some() {
            self.check_supply(cx, hello.max_message);
        }
        let invite = self.invite_for(cx, hello);
        // A client may want TCP now, and something faster later.
        let may_wait = cx.setup.policy == Policy::Auto && hello.want == Want::Auto;
        let tcp_first = may_wait && hello.supported_features & negotiate::TCP_FIRST != 0;
        // Before the answer, because the client's next connection may be placed as soon as it has read that.
        cx.core.placed.set_stays(invite.is_none());
        if let Some(invite) = invite.filter(|_| !tcp_first) {
            // Another dispatcher may get the client as soon as it has read this.
            let _expected = self.expect_client(cx);
            self.socket.say(&Message::ShmInvite(invite.0))?;
            self.stage = Stage::Invited(Invited { hello: hello.clone(), bytes: bytes.to_vec(), _expected });
            return Ok(Next::Wait);
        }
        let mut local = self.local(cx);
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
            Answer::Challenge(lanes, trust) => self.challenge(hello, bytes, lanes, &trust),
        }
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
        self.socket.say(&Message::Accept(accept))?;
        if self.shares_memory(cx) { self.share(cx, terms) } else { Ok(Next::native(terms, reason)) }
    }
}
