//! The connection of a channel. A task of the dispatcher opens and owns it, so no single caller's patience matters.

use std::{
    pin::{Pin, pin},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{Either, Shared, select},
};
use h2::client::SendRequest;
use hyper::http::uri::{Authority, Scheme};
use tokio::sync::oneshot;
use ucrpc_rpc::{Code, Origin, Status};
use ucrpc_transport::{
    __private::{Mutex, ProtocolWaker, Serving, check_secrecy},
    Address, ConnectionConfig, Dispatcher, log,
};

use super::{
    backlog::Backlog,
    driver::Driver,
    liveness::{Keepalive, Liveness, Traffic},
    target::Target,
};
use crate::http2::{
    Arrivals, Http2, Inflows, Intake, Io, Side, broken,
    limits::{DECODED_HEADERS, RESETS, STREAM_WINDOW},
};

/// After a failed attempt to connect, calls get its error for this long.
const PAUSE: Duration = Duration::from_millis(100);

/// Streams that the application does not read must not hold up its other calls. Each is limited by its own window.
const CONNECTION_WINDOW: u32 = 1 << 30;

/// An open connection. It closes after its last handle and its last call.
#[derive(Clone)]
pub(super) struct Open {
    pub(super) requests: SendRequest<Bytes>,
    pub(super) backlog: Arc<Backlog>,
    pub(super) inflows: Arc<Inflows>,
    pub(super) traffic: Arc<Traffic>,
    pub(super) protocol: Arc<ProtocolWaker>,
    /// Why strangers could read credentials on it.
    pub(super) exposure: Option<Status>,
}

type Attempt = Shared<oneshot::Receiver<Result<Open, (Status, Instant)>>>;

pub(super) struct Link {
    pub(super) address: Address,
    pub(super) authority: Authority,
    pub(super) dispatcher: Dispatcher,
    config: ConnectionConfig,
    keepalive: Option<Keepalive>,
    latest: Mutex<Option<Attempt>>,
}

impl Link {
    pub(super) fn new(
        Target { address, needs_tls }: Target,
        authority: Option<String>,
        mut config: ConnectionConfig,
        keepalive: Option<Keepalive>,
        dispatcher: Dispatcher,
    ) -> Result<Self, Status> {
        if needs_tls && config.tls.is_none() {
            return Err(Status::invalid_argument("https:// needs GrpcChannelBuilder::tls, which says whom to trust"));
        }
        let authority =
            authority.unwrap_or_else(|| address.host_port().map_or("localhost".to_owned(), ToString::to_string));
        let invalid =
            |_| Status::invalid_argument(format!("{authority:?} is no valid authority: write host or host:port"));
        let authority = authority.parse().map_err(invalid)?;
        config.framers = vec![Arc::new(Http2)];
        Ok(Self { address, authority, dispatcher, config, keepalive, latest: Mutex::default() })
    }

    pub(super) fn scheme(&self) -> Scheme {
        if self.config.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP }
    }

    /// The connection for a new call.
    pub(super) async fn open(self: &Arc<Self>) -> Result<Open, Status> {
        let opened = self.attempt().await.map_err(|_| Status::new(Code::ECLOSE, "the dispatcher has stopped"))?;
        opened.map_err(|(status, _)| status)
    }

    /// Awaits a step of a call. If a connection is open, the caller borrows the dispatcher's loop meanwhile.
    pub(super) async fn wait<F: Future>(&self, step: Pin<&mut F>) -> F::Output {
        let protocol = match self.latest.lock().as_ref().and_then(Shared::peek) {
            Some(Ok(Ok(open))) => Some(open.protocol.clone()),
            _ => None,
        };
        match protocol {
            Some(protocol) => protocol.wait(step).await,
            None => step.await,
        }
    }

    fn attempt(self: &Arc<Self>) -> Attempt {
        let mut latest = self.latest.lock();
        latest.take_if(|attempt| match attempt.clone().now_or_never() {
            // It has ended, or the server has sent GOAWAY.
            Some(Ok(Ok(open))) => matches!(open.requests.ready().now_or_never(), Some(Err(_))),
            Some(Ok(Err((_, at)))) => at.elapsed() >= PAUSE,
            Some(Err(_)) => true,
            None => false,
        });
        latest.get_or_insert_with(|| self.start()).clone()
    }

    fn start(self: &Arc<Self>) -> Attempt {
        let ((give, take), link, keepalive) = (oneshot::channel(), Arc::downgrade(self), self.keepalive);
        let (dispatcher, address, config) = (self.dispatcher.clone(), self.address.clone(), self.config.clone());
        self.dispatcher.spawn_task(move || async move {
            let Connected { open, mut serving, intake, mut liveness } =
                match connect(&dispatcher, &address, config).await {
                    Ok(connected) => connected,
                    Err(status) => return drop(give.send(Err((status, Instant::now())))),
                };
            let backlog = open.backlog.clone();
            drop(give.send(Ok(open)));
            let watching = async {
                let Some(keepalive) = keepalive else {
                    return replace_when_silent(&link, &mut liveness, &backlog).await;
                };
                liveness.until_dead(keepalive).await;
                intake.fail("the server did not answer a ping within the timeout of `keepalive`");
                liveness.connection.abort();
            };
            if let Either::Right(_) = select(&mut serving, pin!(watching)).await {
                serving.await;
            }
        });
        take.shared()
    }
}

/// Moves new calls and the backlog to another connection if this one is silent. A server that is only paused opens no other one either, so
/// its calls stay here and wait. Running calls always do.
async fn replace_when_silent(link: &Weak<Link>, liveness: &mut Liveness, backlog: &Backlog) {
    loop {
        liveness.until_suspect().await;
        let Some(attempt) = link.upgrade().map(|link| link.start()) else { return };
        if let (Ok(Ok(_)), Some(link)) = (attempt.clone().await, link.upgrade()) {
            log!(info, address = %link.address, "a connection for gRPC is silent, so new calls use another one");
            *link.latest.lock() = Some(attempt);
            backlog.close();
            return;
        }
    }
}

struct Connected {
    open: Open,
    /// Owns the connection's [`Driver`].
    serving: Serving,
    intake: Arc<Intake>,
    liveness: Liveness,
}

enum Handshake {
    Done(Box<Connected>),
    /// The server has answered with a GOAWAY without an error.
    SentAway(Status),
}

/// Connects a second time if the server was just stopping, because its successor may have the same address.
async fn connect(dispatcher: &Dispatcher, address: &Address, config: ConnectionConfig) -> Result<Connected, Status> {
    let status = match handshake(dispatcher, address, config.clone()).await? {
        Handshake::Done(connected) => return Ok(*connected),
        Handshake::SentAway(status) => status,
    };
    match handshake(dispatcher, address, config).await {
        Ok(Handshake::Done(connected)) => Ok(*connected),
        _ => Err(status),
    }
}

async fn handshake(dispatcher: &Dispatcher, address: &Address, config: ConnectionConfig) -> Result<Handshake, Status> {
    let patience = config.connect_timeout;
    let ((connection, receiver), arrivals) =
        (dispatcher.connect(address, config).await?.split(), Arc::<Arrivals>::default());
    let (io, intake) = Io::new(connection.clone(), Side::Client(arrivals.clone()));
    let mut builder = h2::client::Builder::new();
    builder.enable_push(false).max_header_list_size(DECODED_HEADERS).max_frame_size(io.max_frame());
    builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    // Late answers to cancelled calls must not add up to the end of the connection.
    builder.max_concurrent_reset_streams(RESETS).max_local_error_reset_streams(None).data_frame_budget(usize::MAX);
    let (requests, mut http2) = builder.handshake(io).await.map_err(broken)?;
    let mut pings = http2.ping_pong().ok_or(Code::EINTERNAL)?;
    let exposure = connection.info().and_then(|info| check_secrecy(info).err()).map(Status::from);
    let open = Open {
        requests,
        exposure,
        backlog: Arc::default(),
        inflows: Arc::new(Inflows::new(None)),
        traffic: Arc::default(),
        protocol: ProtocolWaker::new(&connection),
    };
    let mut serving = receiver.serve_portable(Driver {
        http2,
        sender: connection.clone(),
        waker: open.protocol.clone().into(),
        arrivals,
        intake: intake.clone(),
        backlog: open.backlog.clone(),
        inflows: open.inflows.clone(),
        traffic: open.traffic.clone(),
        is_done: false,
    });
    // The answer to a ping shows that the server speaks HTTP/2, and comes after its limits.
    let end = select(&mut serving, dispatcher.sleep_until(Instant::now() + patience));
    let failure: Option<Status> = match select(pin!(pings.ping(h2::Ping::opaque())), end).await {
        Either::Left((Ok(_), _)) => None,
        Either::Right((Either::Right(_), _)) => Some(Code::ETIMEDOUT.into()),
        _ => Some(connection.error().map_or(Code::EFAILEDSOCKET.into(), Status::from)),
    };
    let Some(status) = failure else {
        let liveness = Liveness { connection, pings, traffic: open.traffic.clone() };
        return Ok(Handshake::Done(Box::new(Connected { open, serving, intake, liveness })));
    };
    let text = format!("{address} did not begin http/2: it may be stopping, need TLS, or not serve gRPC ({status})");
    let status = Status::new(status.code(), text).with_origin(Origin::Connection);
    match open.requests.ready().now_or_never() {
        Some(Err(error)) if error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR) => {
            Ok(Handshake::SentAway(status))
        }
        _ => Err(status),
    }
}
