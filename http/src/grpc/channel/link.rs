//! The connection of a channel. A task of the dispatcher opens and runs it, so no single caller's patience matters.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{Either, Shared, select},
};
use h2::client::{Connection, SendRequest};
use hyper::http::uri::{Authority, Scheme};
use tokio::sync::oneshot;
use ucrpc_rpc::{Code, Origin, Status};
use ucrpc_transport::{Address, ConnectionConfig, Dispatcher, lock::Mutex};

use crate::{
    HEADERS,
    http2::{Http2, Io, RESETS, STREAM_WINDOW, broken},
};

/// After a failed attempt to connect, calls get its error for this long.
const PAUSE: Duration = Duration::from_millis(100);

/// Streams that the application does not read must not hold up its other calls. Each is limited by its own window.
const CONNECTION_WINDOW: u32 = 1 << 30;

/// An open connection. It closes after its last handle and its last call.
type Open = SendRequest<Bytes>;

type Attempt = Shared<oneshot::Receiver<Result<Open, (Status, Instant)>>>;

pub(super) struct Link {
    pub(super) address: Address,
    pub(super) authority: Authority,
    pub(super) dispatcher: Dispatcher,
    config: ConnectionConfig,
    latest: Mutex<Option<Attempt>>,
}

impl Link {
    pub(super) fn new(address: Address, mut config: ConnectionConfig, dispatcher: Dispatcher) -> Result<Self, Status> {
        let (authority, address) = match address {
            // `UCRPC_TRANSPORT` may have made `ucx://` of `auto://`.
            Address::Auto(at) | Address::Tcp(at) | Address::Ucx(at) => (at.to_string(), Address::Tcp(at)),
            Address::Unix(_) => ("localhost".to_owned(), address),
            _ => return Err(Status::invalid_argument(format!("gRPC needs tcp:// or unix://, not {address}"))),
        };
        let authority =
            authority.parse().map_err(|_| Status::invalid_argument(format!("{address} has no valid host")))?;
        config.framers = vec![Arc::new(Http2)];
        Ok(Self { address, authority, dispatcher, config, latest: Mutex::default() })
    }

    pub(super) fn scheme(&self) -> Scheme {
        if self.config.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP }
    }

    /// The connection for a new call.
    pub(super) async fn open(&self) -> Result<Open, Status> {
        let opened = self.attempt().await.map_err(|_| Status::new(Code::ECLOSE, "the dispatcher has stopped"))?;
        opened.map_err(|(status, _)| status)
    }

    fn attempt(&self) -> Attempt {
        let mut latest = self.latest.lock();
        latest.take_if(|attempt| match attempt.clone().now_or_never() {
            // It has ended, or the server has sent GOAWAY.
            Some(Ok(Ok(open))) => matches!(open.ready().now_or_never(), Some(Err(_))),
            Some(Ok(Err((_, at)))) => at.elapsed() >= PAUSE,
            Some(Err(_)) => true,
            None => false,
        });
        latest.get_or_insert_with(|| self.start()).clone()
    }

    fn start(&self) -> Attempt {
        let (give, take) = oneshot::channel();
        let (dispatcher, address, config) = (self.dispatcher.clone(), self.address.clone(), self.config.clone());
        self.dispatcher.spawn_task(move || async move {
            match connect(&dispatcher, &address, config).await {
                Ok((open, connection)) => {
                    drop(give.send(Ok(open)));
                    // The calls get the error.
                    let _ = connection.await;
                }
                Err(status) => drop(give.send(Err((status, Instant::now())))),
            }
        });
        take.shared()
    }
}

async fn connect(
    dispatcher: &Dispatcher,
    address: &Address,
    config: ConnectionConfig,
) -> Result<(Open, Connection<Io>), Status> {
    let patience = config.connect_timeout;
    let connection = dispatcher.connect(address, config).await?;
    let (sender, io) = (connection.sender(), Io::new(connection));
    let mut builder = h2::client::Builder::new();
    builder.enable_push(false).max_header_list_size(HEADERS as u32).max_frame_size(io.max_frame());
    builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    // Late answers to cancelled calls must not add up to the end of the connection.
    builder.max_concurrent_reset_streams(RESETS).max_local_error_reset_streams(None);
    let (requests, mut http2) = builder.handshake(io).await.map_err(broken)?;
    // The answer to a ping shows that the server speaks HTTP/2, and comes after its limits.
    let mut pings = http2.ping_pong().ok_or(Code::EINTERNAL)?;
    let pong = pin!(pings.ping(h2::Ping::opaque()));
    let status = match select(pong, select(&mut http2, dispatcher.sleep_until(Instant::now() + patience))).await {
        Either::Left((Ok(_), _)) => return Ok((requests, http2)),
        Either::Right((Either::Right(_), _)) => Code::ETIMEDOUT.into(),
        _ => sender.error().map_or(Code::EFAILEDSOCKET.into(), Status::from),
    };
    let text = format!("{address} did not begin http/2: it may be stopping, need TLS, or not serve gRPC ({status})");
    Err(Status::new(status.code(), text).with_origin(Origin::Connection))
}
