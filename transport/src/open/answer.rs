//! Answers a client's hello.

use crate::{
    Error, FallbackReason, Result,
    link::{core::ConnCore, io::Io},
    open::{Opening, Stage, Step, terms::Terms},
    proto::{
        hello::{ClientHello, Message, Reject, Want},
        negotiate::{self, Answer, Local, Policy, RejectCode},
    },
};

impl Opening {
    pub(crate) fn on_hello(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        hello: &ClientHello,
        bytes: &[u8],
    ) -> Result<Step> {
        if self.invite_for(core, hello).is_some() {
            self.check_supply(hello.max_message);
        }
        let invite = self.invite_for(core, hello);
        // A client may want TCP now, and something faster later.
        let may_wait = self.policy == Policy::Auto && hello.want == Want::Auto;
        let tcp_first = may_wait && hello.supported_features & negotiate::TCP_FIRST != 0;
        // Before the answer, because the client's next connection may be placed as soon as it has read that.
        core.placed.set_stays(invite.is_none());
        if let Some(invite) = invite.filter(|_| !tcp_first) {
            // Another dispatcher may get the client as soon as it has read this.
            let expected = self.expect_client(core);
            self.say(&Message::ShmInvite(invite.0))?;
            self.stage = Stage::Invited(Box::new((hello.clone(), bytes.to_vec(), expected)));
            return Ok(Step::Wait);
        }
        let mut local = self.local(core, io);
        let terms = Terms::from(hello);
        match negotiate::answer(&local, hello) {
            Answer::Reject { code, text } => self.reject(code, text),
            answer if tcp_first && (invite.is_some() || matches!(answer, Answer::Challenge(..))) => {
                self.faster_possible = true;
                core.placed.set_stays(false);
                local.supported_features |= negotiate::TCP_FIRST;
                self.accept_tcp(core, io, &local, terms, None)
            }
            Answer::AcceptTcp(reason) => self.accept_tcp(core, io, &local, terms, reason),
            Answer::Challenge(lanes, trust) => self.challenge((hello, bytes), lanes, &trust),
        }
    }

    pub(crate) fn reject(&mut self, code: RejectCode, text: String) -> Result<Step> {
        let error = Error::new(code.kind(), format!("rejected the client: {text}"));
        // The socket is closed right after this. The peer still receives what fits into the socket's buffer.
        let _ = self.say(&Message::Reject(Reject { code: code.to_wire(), text }));
        if let Some(stream) = &self.stream {
            let _ = stream.shutdown(std::net::Shutdown::Write);
        }
        Err(error)
    }

    pub(crate) fn accept_tcp(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        local: &Local,
        terms: Terms,
        reason: Option<FallbackReason>,
    ) -> Result<Step> {
        let key = core.key;
        let reason = self.fallback.clone().or(reason);
        let accept = local.accept_tcp(reason.as_ref(), key.index, key.generation);
        self.say(&Message::Accept(accept))?;
        if self.shares_memory() {
            return self.share(core, io, terms);
        }
        Ok(self.open_stream(core, None, Some(terms), reason))
    }
}
