//! Begins TLS on a new socket, or refuses a client that comes without. The rest of the opening then runs inside TLS.

use std::{
    net::Shutdown,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use crate::{
    Error, ErrorKind, Result,
    framing::Framer,
    link::{core::ConnCore, io::Io},
    open::{
        Opening, Role, Stage, Step,
        detect::{CLIENT_HELLO, Detected},
        handshake::Handshake,
    },
    proto::{
        hello::{self, Message, Reject},
        negotiate::RejectCode,
    },
    tls::{Established, Tls, TlsInfo},
};

/// The fatal alert `unexpected_message`, with which TLS answers other bytes.
const ALERT: &[u8] = &[0x15, 0x03, 0x03, 0, 2, 2, 10];

const NEEDS_TLS: &str = "this server requires TLS";

/// How long a refused client has to read why. Closing the socket while it still writes would give it a reset instead.
const LAST_WORD: Duration = Duration::from_secs(1);

impl Opening {
    /// The TLS session that this connection belongs to.
    pub(super) fn session(&self) -> Option<&Arc<Established>> {
        self.proven.as_ref().or_else(|| self.stream.as_ref()?.tls())
    }

    pub(super) fn tls_info(&self) -> Option<Arc<TlsInfo>> {
        self.session().map(|session| session.info.clone())
    }

    /// Begins a client's handshake.
    pub(super) fn dial_tls(&mut self, core: &ConnCore, tls: Tls) -> Result<Step> {
        let Some(socket) = &self.stream else { return Ok(Step::Wait) };
        let host = match self.address.host_port() {
            // Without the zone of an IPv6 address.
            Some(at) => at.literal().map_or_else(|| at.host.clone(), |literal| literal.ip().to_string()),
            None => "localhost".to_owned(),
        };
        let alpn = alpn(core.config.framers.iter().take(1));
        let session = move || tls.0.keys.connect(alpn, &host, tls.expected().unwrap_or(&host));
        self.stage = Stage::Securing(Handshake::begin(core, socket, None, session)?);
        Ok(Step::Wait)
    }

    /// Looks at a client's first bytes. `None` if the protocols may have them.
    pub(super) fn accept_tls(&mut self, core: &ConnCore, io: &Io) -> Result<Option<Step>> {
        let (Some(tls), Some(socket)) = (&core.config.tls, &self.stream) else { return Ok(None) };
        // On the way to shared memory, `check_proven` decides.
        if socket.tls().is_some() || self.shares_memory() {
            return Ok(None);
        }
        if self.inbox.starts_with(&CLIENT_HELLO) {
            let (keys, alpn) = (tls.0.keys.clone(), accepted_alpn(&core.config.framers));
            let ahead = std::mem::take(&mut self.inbox).into();
            let counters = Some(tls.0.counters.clone());
            self.stage = Stage::Securing(Handshake::begin(core, socket, counters, move || keys.accept(alpn, ahead))?);
            self.plain_at = None;
            return Ok(Some(Step::Wait));
        }
        if self.inbox[..] == CLIENT_HELLO[..1] || (self.inbox.is_empty() && !tls.0.also_plain) {
            return self.wait().map(Some);
        }
        if tls.0.also_plain {
            return Ok(None);
        }
        let answer = match self.detect(core) {
            Ok(None) => return self.wait().map(Some),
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
        self.say_bytes(&answer)?;
        let text = "the client came without TLS: give it TLS, or allow that with Tls::also_plain";
        self.refuse(io, Error::new(ErrorKind::Refused, text)).map(Some)
    }

    /// Continues the handshake, and after it the opening.
    pub(super) fn on_securing(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Step> {
        let (Stage::Securing(handshake), Some(socket)) = (&mut self.stage, &self.stream) else { return Ok(Step::Wait) };
        let (session, established) = match handshake.poll(core, socket) {
            Ok(Some(done)) => done,
            Ok(None) => return Ok(Step::Wait),
            Err(error) if self.role == Role::Accept => return self.refuse(io, error),
            Err(error) => return Err(error),
        };
        let socket = self.stream.take().and_then(Arc::into_inner);
        let socket = socket.ok_or_else(|| Error::new(ErrorKind::System, "the socket is still in use"))?;
        self.stream = Some(Arc::new(socket.with_tls(session, established)));
        (self.stage, self.eof) = (Stage::Greeting, false);
        // Data may have come with the end of the handshake, and no edge will announce it.
        if self.role == Role::Dial { self.greet(core, io) } else { self.on_socket(core, io) }
    }

    /// Ends the opening with `error`, when the client has closed its socket.
    fn refuse(&mut self, io: &Io, error: Error) -> Result<Step> {
        let Some(socket) = &self.stream else { return Err(error) };
        let error = error.at(socket.addresses().0);
        let _ = socket.shutdown(Shutdown::Write);
        self.deadline = self.deadline.min(io.after(LAST_WORD));
        (self.stage, self.failure, self.plain_at) = (Stage::Refusing, Some(error), None);
        self.on_refusing()
    }

    /// Drops what a refused client sends. Whatever ends this, the opening's error is the reason for the refusal.
    pub(super) fn on_refusing(&mut self) -> Result<Step> {
        self.inbox.clear();
        self.read()?;
        self.wait()
    }
}

/// The protocols that a server accepts. With an empty list, it ignores what clients offer. Otherwise it refuses those that offer
/// none of them, so the list also has the names that other programs use for the rest.
fn accepted_alpn(framers: &[Arc<dyn Framer>]) -> Vec<Vec<u8>> {
    let mut names = alpn(framers.iter());
    if names.is_empty() {
        return names;
    }
    for framer in framers {
        match framer.alpn() {
            Some("http/1.1") => names.push("http/1.0".into()),
            None if (1..=255).contains(&framer.name().len()) => names.push(framer.name().into()),
            _ => {}
        }
    }
    names
}

/// The protocols to offer, the better one first.
fn alpn<'a>(framers: impl Iterator<Item = &'a Arc<dyn Framer>>) -> Vec<Vec<u8>> {
    let mut names: Vec<_> = framers.filter_map(|framer| framer.alpn()).collect();
    names.sort_by_key(|name| *name == "http/1.1");
    names.into_iter().map(Vec::from).collect()
}
