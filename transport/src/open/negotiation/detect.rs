//! Recognises by its first bytes what a new client is: a side connection, TLS, ucrpc or another protocol.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Buf;

use super::{Agreed, Negotiation, Next, admit};
use crate::{
    Error, ErrorKind, Result,
    framing::{Detect, Framer},
    link::core::ConnCore,
    open::{mark::MARK, secure::Securing, setup::Cx},
    proto::{
        hello::{self, MAGIC, Message, Reject},
        negotiate::{Policy, RejectCode},
    },
    shared::dispatcher,
    tls::Tls,
};

/// How many of the first bytes a framer may inspect to recognise its protocol.
const MAX_DETECT: usize = 64;

/// How long a client may be silent before it counts as a plain one, whose server speaks first. A ucrpc client sends its
/// hello at once, but TCP needs 200 ms and more to repeat a lost packet.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);

/// The first bytes of a TLS client.
const CLIENT_HELLO: [u8; 2] = [0x16, 0x03];

/// The fatal alert `unexpected_message`, with which TLS answers other bytes.
const ALERT: &[u8] = &[0x15, 0x03, 0x03, 0, 2, 2, 10];

const NEEDS_TLS: &str = "this server requires TLS";

/// What a client speaks.
enum Detected {
    Native,
    /// Another protocol, or without a framer a plain stream of bytes.
    Foreign(Option<Arc<dyn Framer>>),
}

impl Negotiation {
    /// Returns `None` if the bytes begin a message of ucrpc's handshake.
    pub(super) fn on_first_bytes(&mut self, cx: &mut Cx<'_>) -> Result<Option<Next>> {
        let is_marked = self.socket.inbox.starts_with(MARK) && self.session().is_none();
        if let Some(to) = is_marked.then(|| side_place(cx.core)).flatten() {
            self.socket.inbox.advance(MARK.len());
            return Ok(Some(Next::Stream(Agreed { elsewhere: Some(to), ..Agreed::default() })));
        }
        if is_marked && keeps_sides(cx.core) && !cx.core.shared.is_marked.swap(true, Ordering::Relaxed) {
            self.socket.inbox.advance(MARK.len());
        }
        // On the way to shared memory, `check_proven` decides.
        let is_bare = self.socket.stream.tls().is_none() && !self.shares_memory(cx);
        if let Some(tls) = cx.core.config.tls.clone().filter(|_| is_bare) {
            let first = &self.socket.inbox[..];
            if first.starts_with(&CLIENT_HELLO) {
                return Ok(Some(Next::Tls(Securing::accept(cx, &mut self.socket, &tls)?)));
            }
            if *first == CLIENT_HELLO[..1] || (first.is_empty() && !tls.0.also_plain) {
                return self.wait(cx).map(Some);
            }
            if !tls.0.also_plain {
                return self.refuse_plain(cx, &tls).map(Some);
            }
        }
        match self.detect(cx)? {
            Some(Detected::Native) => Ok(None),
            Some(Detected::Foreign(framer)) => {
                self.socket
                    .inbox
                    .first_chunk()
                    .into_iter()
                    .for_each(|first| _ = cx.core.shared.peer.first_bytes.set(*first));
                Ok(Some(Next::foreign(framer)))
            }
            None => self.wait(cx).map(Some),
        }
    }

    /// Tells a client that has come without TLS, in its own protocol, that it needs some.
    fn refuse_plain(&mut self, cx: &mut Cx<'_>, tls: &Tls) -> Result<Next> {
        let answer = match self.detect(cx) {
            Ok(None) => return self.wait(cx),
            Ok(Some(Detected::Native)) => hello::encode(&Message::Reject(Reject {
                code: RejectCode::Refused.to_wire(),
                text: NEEDS_TLS.to_owned(),
            })),
            Ok(Some(Detected::Foreign(Some(framer)))) if framer.alpn() == Some("http/1.1") => {
                format!("HTTP/1.0 400 Bad Request\r\ncontent-type: text/plain\r\n\r\n{NEEDS_TLS}: use https://\n")
                    .into()
            }
            Ok(Some(Detected::Foreign(_))) | Err(_) => ALERT.to_vec(),
        };
        tls.0.counters.plain.fetch_add(1, Ordering::Relaxed);
        self.socket.say_bytes(&answer)?;
        let text = "the client came without TLS: give it TLS, or allow that with Tls::also_plain";
        Ok(Next::Tls(Securing::refuse(cx, &self.socket, Error::new(ErrorKind::Refused, text))))
    }

    /// Returns `None` while the first bytes can be the beginning of several protocols.
    fn detect(&self, cx: &Cx<'_>) -> Result<Option<Detected>> {
        let first = &self.socket.inbox[..self.socket.inbox.len().min(MAX_DETECT)];
        let shared = first.len().min(MAGIC.len());
        if !cx.core.config.needs_key && self.is_plain(cx, first) {
            return Ok(Some(Detected::Foreign(None)));
        }
        if first[..shared] == MAGIC[..shared] {
            return Ok((shared == MAGIC.len()).then_some(Detected::Native));
        }
        if cx.core.config.needs_key {
            return Err(admit::refuse_plain());
        }
        let unknown = || {
            if first.starts_with(&CLIENT_HELLO) {
                return Error::new(ErrorKind::Protocol, "the client speaks TLS, and this server has none");
            }
            let shown = first.escape_ascii().to_string();
            Error::new(ErrorKind::Protocol, format!("the first bytes belong to no known protocol: \"{shown}\""))
        };
        // Only ucrpc's own clients come to the Unix socket of `auto://`.
        let mut undecided = false;
        for framer in cx.core.config.framers.iter().filter(|_| !self.is_invited(cx)) {
            match framer.detect(first) {
                Detect::Yes => return Ok(Some(Detected::Foreign(Some(framer.clone())))),
                Detect::NeedMore => undecided = true,
                Detect::No => {}
            }
        }
        if undecided && first.len() < MAX_DETECT { Ok(None) } else { Err(unknown()) }
    }

    /// Whether the client that has sent these first bytes is a plain one: it does not speak ucrpc.
    fn is_plain(&self, cx: &Cx<'_>, first: &[u8]) -> bool {
        if !self.gives_socket(cx) || cx.setup.policy == Policy::UcxRequired || self.shares_memory(cx) {
            return false;
        }
        let begins_a_hello = MAGIC.starts_with(&first[..first.len().min(MAGIC.len())]);
        let has_had_time = self.socket.eof || self.silent_at.is_none();
        !begins_a_hello || first.len() < MAGIC.len() && has_had_time
    }
}

fn keeps_sides(core: &ConnCore) -> bool {
    core.accepted.as_ref().is_some_and(|(_, listener)| listener.keeps_sides.load(Ordering::Relaxed))
}

/// The dispatcher for a side connection. A socket moves only once, so that a client cannot restart its handshake's timeout with more marks.
fn side_place(core: &ConnCore) -> Option<Arc<dispatcher::Shared>> {
    let (_, listener) = core.accepted.as_ref()?;
    let has_moved = listener.places().iter().all(|place| place.id != core.shared.dispatcher.id);
    if has_moved { None } else { listener.side_place() }
}
