//! Lets a listener for byte streams admit only clients that have the cluster key, whichever transport they get.
//!
//! ```text
//! client                        server
//!   ClientHello ───────────────▶
//!   ◀────────── KeyDemand(nonce)
//!   KeyProof(MAC) ─────────────▶  checks the MAC, and answers the hello as usual
//! ```

use std::sync::atomic::{AtomicBool, Ordering};

use super::{Demanded, Negotiation, Next, Stage, offer::nonce};
use crate::{
    Error, ErrorKind, Result,
    open::{
        setup::Cx,
        trust::{self, Trusted},
    },
    proto::{
        auth::{KeyProof, LEN},
        hello::{ClientHello, Message},
        negotiate::RejectCode,
    },
};

const NEEDS_KEY: &str = "the server admits only clients with its cluster key: copy ~/.config/ucrpc/key from the server's \
                         host, or name a common file in UCRPC_KEY_FILE on both";

/// The error for a client that sends no hello. Only the first of the process is a warning, because strangers choose how many there are.
pub(super) fn refuse_plain() -> Error {
    const TEXT: &str = "this port admits only clients that dial auto:// and have the cluster key: for other programs, listen on tcp://";
    static WARNED: AtomicBool = AtomicBool::new(false);
    if !WARNED.swap(true, Ordering::Relaxed) {
        log!(warn, "a client is refused: {TEXT}");
    }
    Error::new(ErrorKind::Refused, TEXT)
}

impl Negotiation {
    pub(super) fn demand_key(&mut self, cx: &mut Cx<'_>, hello: ClientHello, bytes: &[u8]) -> Result<Next> {
        let peer = self.socket.stream.addresses().0.map(|address| address.ip());
        match trust::trusted(&cx.io.shared.config, peer) {
            Ok(Trusted { network: true, .. }) => self.on_hello(cx, &hello, bytes),
            Ok(Trusted { key: Some(key), .. }) => {
                let nonce = nonce()?;
                self.socket.say(&Message::KeyDemand(nonce))?;
                let expected = KeyProof::new(&key, bytes, &nonce);
                self.stage = Stage::Demanded(Box::new(Demanded { hello, bytes: bytes.to_vec(), expected }));
                Ok(Next::Wait)
            }
            _ => self.reject(RejectCode::Refused, NEEDS_KEY.to_owned()),
        }
    }

    pub(super) fn on_key_demand(&mut self, cx: &Cx<'_>, nonce: &[u8; LEN]) -> Result<Next> {
        let trusted = trust::trusted(&cx.io.shared.config, None);
        let key = trusted.map_err(|reason| Error::new(ErrorKind::Refused, reason.to_string()))?.key;
        let key = key.ok_or_else(|| Error::new(ErrorKind::Refused, NEEDS_KEY))?;
        // The server has answered, so it knows the hello.
        self.silent_at = None;
        self.socket.say(&Message::KeyProof(KeyProof::new(&key, &self.hello, nonce).into_bytes())).map(|()| Next::Wait)
    }

    pub(super) fn on_key_proof(&mut self, cx: &mut Cx<'_>, demanded: Demanded, proof: &[u8; LEN]) -> Result<Next> {
        if !demanded.expected.verify(proof) {
            return self.reject(RejectCode::Refused, NEEDS_KEY.to_owned());
        }
        self.on_hello(cx, &demanded.hello, &demanded.bytes)
    }
}
