//! What `ucrpc` tells a server about its user, and how it recognises a server of brpc.

use std::time::Duration;

use bytes::Bytes;
use ucrpc::transport::__private::Locator;
use ucrpc::{
    Address, Channel, Code, Dispatcher, DispatcherConfig, Metadata, Status,
    raw::{
        call::{CallOptions, MethodName},
        client::{ChannelBuilder, RawCall, RawCaller, RetryOn, RetryPolicy},
        wire::MessageBuf,
    },
    transport::{ConnectionConfig, ErrorKind, Tls},
};

use crate::exit::{Exit, Failure};

/// How long a server may take to show that it speaks brpc's protocol.
const PATIENCE: Duration = Duration::from_secs(2);

/// Options of `call` and `press`: who calls.
#[derive(Debug, clap::Args)]
pub(crate) struct Caller {
    /// The credentials that the server checks, or @FILE to read them from a file
    #[arg(long, value_name = "TEXT", env = "UCRPC_CREDENTIALS", hide_env_values = true)]
    credentials: Option<String>,
    /// Metadata to send; can be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = pair)]
    metadata: Vec<(String, String)>,
}

fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

/// The content of a text file. Windows may put a mark before it, which says only that the text is UTF-8.
pub(crate) fn without_mark(text: &[u8]) -> &[u8] {
    text.trim_prefix("\u{feff}".as_bytes())
}

/// A name without its login and its query, which may have a password or a token.
pub(crate) fn without_secrets(name: &str) -> String {
    let rest = Locator::split(name).filter(|it| !it.written_scheme.contains('@')).map_or(name, |it| it.rest);
    let (scheme, rest) = name.split_at(name.len() - rest.len());
    // A password may have a `?`, and a query an `@`.
    if rest.split_once('?').is_some_and(|(_, query)| query.contains('@')) || rest.starts_with("serviceName=") {
        return format!("{scheme}***");
    }
    let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?***"));
    let (login, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("***@", rest));
    format!("{scheme}{login}{rest}{query}")
}

impl Caller {
    pub(crate) fn credentials(&self) -> Result<Option<Bytes>, Failure> {
        let Some(text) = &self.credentials else { return Ok(None) };
        let Some(path) = text.strip_prefix('@') else { return Ok(Some(Bytes::from(text.clone()))) };
        let read = std::fs::read(path);
        let bytes = read.map_err(|e| Failure::new(Exit::Failed, format!("cannot read {path}: {e}")))?;
        // Editors put white space around a token. `ucblk` drops it too, so both can read the same file.
        Ok(Some(Bytes::copy_from_slice(without_mark(&bytes).trim_ascii())))
    }

    pub(crate) fn metadata(&self) -> Result<Metadata, Failure> {
        let mut metadata = Metadata::new();
        for (key, value) in &self.metadata {
            if metadata.get_bytes(key).is_some() {
                return Err(Failure::usage(format!(
                    "--metadata has two values for {key}, and a call can send only one"
                )));
            }
            metadata.insert(key.clone(), value.clone()).map_err(|error| Failure::usage(error.to_string()))?;
        }
        Ok(metadata)
    }
}

/// A channel that never repeats a call. Only the author of a method knows whether it may run twice, and in a measurement
/// a retry would hide an error.
pub(crate) fn channel(address: &Address, credentials: Option<Bytes>, tls: Option<Tls>) -> ChannelBuilder {
    configure(Channel::builder(address), credentials, tls)
}

/// As [`channel`], for any servers.
pub(crate) fn configure(builder: ChannelBuilder, credentials: Option<Bytes>, tls: Option<Tls>) -> ChannelBuilder {
    let mut never = RetryPolicy::default();
    never.on = RetryOn::Never;
    let builder = builder.retry(never).transport(ConnectionConfig::default().tls(tls));
    match credentials {
        Some(credentials) => builder.credentials(credentials),
        None => builder,
    }
}

/// The `tcp://` address of a server of brpc that closed a connection to `address`, because it does not know ucrpc's
/// handshake. `None` if the server is not brpc's.
pub(crate) async fn brpc_at(address: &Address, tls: Option<Tls>) -> Option<Address> {
    let tcp = Address::Tcp(address.host_port()?.clone());
    let channel = channel(&tcp, None, tls.clone()).timeout(PATIENCE).connect_lazy().ok()?;
    // Only a server that speaks the protocol can refuse this.
    let method = MethodName::new("ucrpc.cli.Nobody", "Nothing");
    let options = CallOptions::default();
    let refusal =
        channel.call(RawCall { method, message: MessageBuf::copy_from_slice(&[], 0), options }).await.err()?;
    let codes = [Code::ENOSERVICE, Code::ENOMETHOD, Code::ERPCAUTH, Code::ELIMIT, Code::ELOGOFF];
    (codes.contains(&refusal.code()) && rejects_handshakes(&tcp, tls).await).then_some(tcp)
}

/// Returns true if the server closes a connection that begins with ucrpc's handshake. The probe does not start UCX, because a
/// server of ucrpc also closes a handshake that waits too long for it.
async fn rejects_handshakes(tcp: &Address, tls: Option<Tls>) -> bool {
    let Ok(dispatcher) = Dispatcher::spawn(DispatcherConfig::default().ucx(false)) else { return false };
    let opened = dispatcher.connect(tcp, ConnectionConfig::default().tls(tls).connect_timeout(PATIENCE)).await;
    opened.is_err_and(|error| matches!(error.kind(), ErrorKind::Reset | ErrorKind::PeerClosed | ErrorKind::Protocol))
}

/// Waits until the channel is connected. `explain` turns a failure into a message, unless `ucx://` leads to a server of brpc.
pub(crate) async fn connected(
    channel: &Channel,
    address: &Address,
    tls: Option<Tls>,
    explain: impl FnOnce(Status) -> Failure,
) -> Result<(), Failure> {
    let Err(status) = channel.connected().await else { return Ok(()) };
    let closed = matches!(status.code(), Code::ECONNRESET | Code::EEOF | Code::EPROTO);
    let brpc = if closed { brpc_at(address, tls).await } else { None };
    if let Some(tcp) = brpc {
        let text = format!("{address} is a server of brpc, which ucx:// does not reach");
        return Err(Failure::new(Exit::Unreachable, text).hint(format!("write {tcp}")));
    }
    Err(if status.message().contains("TLS") { explain(status).hint(crate::tls::HINT) } else { explain(status) })
}
