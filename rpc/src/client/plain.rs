//! Reaches servers of brpc at `auto://` addresses. They close a connection that begins with ucrpc's handshake, so the
//! channel opens another one without it, and asks whether the server speaks brpc's protocol.
//!
//! No call is lost or runs twice, because calls wait until the connection is open.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ucrpc_transport::{Connection, Error, ErrorKind};

use crate::alarm::until;
use crate::call::{AttemptMeta, CallOptions, MethodName, encode_attempt};
use crate::mux::{PROBE_ID, decode_head};
use crate::service::NOBODY;
use crate::wire::{Limits, MessageBuf, Meta, Signal};
use crate::{Code, Status};

/// How long a server may take to answer the question.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Encodes a call of a method that nobody has. Every server that speaks the protocol refuses it. `None` if the credentials exceed the limits.
pub(super) fn question(correlation_id: i64, credentials: Option<&[u8]>, limits: &Limits) -> Option<Bytes> {
    let method = MethodName::from_static(NOBODY, "Nothing");
    let meta = AttemptMeta { correlation_id, authentication_data: credentials, signal: Signal::Hello };
    let (mut message, options) = (MessageBuf::with_capacity(0, method.len()), CallOptions::default());
    encode_attempt(&method, &mut message, &options, meta, None, limits).ok()?;
    Some(message.head().bytes)
}

/// Waits until a connection without ucrpc's handshake is open, and asks the server for a method that nobody has. Returns
/// whether the server is ucrpc after all: it may have been starting when it closed the first connection. `None` if it does
/// not speak the protocol, and an error if it refuses the credentials or stays silent.
pub(super) async fn ask(
    connection: &mut Connection,
    credentials: Option<&[u8]>,
    limits: &Limits,
) -> Option<Result<bool, Status>> {
    connection.opened().await.ok()?;
    connection.send(question(PROBE_ID, credentials, limits)?).await.ok()?;
    let dispatcher = connection.dispatcher();
    let Some(answer) = until(&dispatcher, Some(Instant::now() + PROBE_TIMEOUT), connection.recv()).await else {
        let text = format!(
            "the peer closed the socket during the handshake, and has not answered in brpc's protocol within {PROBE_TIMEOUT:?}: \
             if it is a busy server of brpc, use tcp://"
        );
        return Some(Err(Error::new(ErrorKind::Reset, text).into()));
    };
    let answer = answer.ok()?;

    let mut meta = Meta::default();
    decode_head(&answer.head, answer.body.into_bytes()?.len(), limits, &mut meta).ok()?;
    let refusal = meta.response?;
    if refusal.error_code == Code::ERPCAUTH.to_wire() {
        return Status::from_wire(refusal.error_code, refusal.error_text).map(Err);
    }
    Some(Ok(meta.signal.is_hello()))
}
