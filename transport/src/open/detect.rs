//! Recognises what a new client speaks by its first bytes.

use std::{sync::Arc, time::Duration};

use crate::{
    Error, ErrorKind, Result,
    framing::{Detect, Framer},
    link::core::ConnCore,
    open::Opening,
    proto::{hello::MAGIC, negotiate::Policy},
};

/// How many of the first bytes a framer may inspect to recognise its protocol.
const MAX_DETECT: usize = 64;

/// How long a client may be silent before it counts as a plain one, whose server speaks first. A ucrpc client sends its
/// hello at once, but TCP needs 200 ms and more to repeat a lost packet.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);

/// The first bytes of a TLS client.
pub(super) const CLIENT_HELLO: [u8; 2] = [0x16, 0x03];

/// What a client speaks.
pub(super) enum Detected {
    Native,
    /// Another protocol, or without a framer a plain stream of bytes.
    Foreign(Option<Arc<dyn Framer>>),
}

impl Opening {
    /// Returns `None` while the first bytes can be the beginning of several protocols.
    pub(super) fn detect(&self, core: &ConnCore) -> Result<Option<Detected>> {
        let first = &self.inbox[..self.inbox.len().min(MAX_DETECT)];
        let shared = first.len().min(MAGIC.len());
        if self.is_plain(core, first) {
            return Ok(Some(Detected::Foreign(None)));
        }
        if first[..shared] == MAGIC[..shared] {
            return Ok((shared == MAGIC.len()).then_some(Detected::Native));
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
        for framer in core.config.framers.iter().filter(|_| !self.is_invited()) {
            match framer.detect(first) {
                Detect::Yes => return Ok(Some(Detected::Foreign(Some(framer.clone())))),
                Detect::NeedMore => undecided = true,
                Detect::No => {}
            }
        }
        if undecided && first.len() < MAX_DETECT { Ok(None) } else { Err(unknown()) }
    }

    /// Whether the client that has sent these first bytes is a plain one: it does not speak ucrpc.
    fn is_plain(&self, core: &ConnCore, first: &[u8]) -> bool {
        if !self.gives_socket(core) || self.policy == Policy::UcxRequired || self.shares_memory() {
            return false;
        }
        let begins_a_hello = MAGIC.starts_with(&first[..first.len().min(MAGIC.len())]);
        let has_had_time = self.eof || self.plain_at.is_none();
        !begins_a_hello || first.len() < MAGIC.len() && has_had_time
    }
}
