//! The service of ucrpc that turns calls into HTTP requests.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use tokio::runtime::Handle;
use tonic::body::Body;
use ucrpc_rpc::__private::tunnel::{CallTimer, accept, connection_state, time_call};
use ucrpc_rpc::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor};
use ucrpc_rpc::{CallContext, Status, call::Reply, wire::MessageBuf};
use ucrpc_transport::__private::Mutex;

use super::addresses::Addresses;
use super::app::App;
use super::connection::{Connection, Readiness};
use super::settings::Settings;
use super::timed::timed;
use crate::BoxError;
use crate::outgoing::Outgoing;
use crate::stream::{self, Closed, Sender, Side, incoming};
use crate::task::Task;
use crate::wire::{CALL, HELLO, Malformed, Piece, Reset, SERVICE, Then, read_request};

static DESCRIPTOR: ServiceDescriptor = ServiceDescriptor { name: SERVICE, methods: &[unary(HELLO), unary(CALL)] };
const HELLO_ID: MethodId = MethodId(0);

const fn unary(name: &'static str) -> MethodDescriptor {
    MethodDescriptor { name, client_streaming: false, server_streaming: false }
}

/// Serves the tunnel on a server of ucrpc that you build yourself, for a tower service such as tonic's `Routes` or axum's `Router`.
///
/// Give it the service with all its layers. Each call runs as a task of tokio, and its headers may have 16 KiB. The server's own
/// limits apply too, such as `max_streams` and those for unread messages. Its status pages and metrics show the
/// names of the gRPC methods.
///
/// Such a server does not pass gRPC to the service, so clients make their channel with `Channel::from`. To have both on one
/// port, give the service to [`Server::serve`](crate::transport::Server::serve) instead.
pub struct Tunnel {
    app: Mutex<App>,
    settings: Arc<Settings>,
    addresses: Addresses,
    runtime: Handle,
}

impl Tunnel {
    /// Runs the calls of `service` on the current runtime.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn new<S, B>(service: S) -> Self
    where
        S: tower::Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        S::Error: Into<BoxError>,
        S::Future: Send,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self::with_settings(App::new(service), Settings::default(), Addresses::default())
    }

    pub(super) fn with_settings(app: App, settings: Settings, addresses: Addresses) -> Self {
        Self { app: Mutex::new(app), settings: Arc::new(settings), addresses, runtime: Handle::current() }
    }

    fn connection(&self, context: &CallContext) -> Result<Arc<Connection>, Status> {
        let peer = context.peer();
        let open = || Connection::new(peer, self.app.lock().clone(), self.settings.clone(), &self.addresses);
        match connection_state(peer, open) {
            Some(connection) => connection.clone(),
            None => Err(Status::invalid_argument("the tunnel needs ucrpc's own protocol")),
        }
    }
}

impl ucrpc_rpc::Service for Tunnel {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &DESCRIPTOR
    }

    fn call(&self, method: MethodId, mut context: CallContext, message: Bytes) -> ReplyFuture {
        let connection = match self.connection(&context) {
            Ok(connection) if method != HELLO_ID => connection,
            verdict => return Box::pin(std::future::ready(Reply { result: verdict.map(|_| nothing()), context })),
        };

        // As with tonic, a handler has a task to itself, so it may use `block_in_place` and has tokio's budget.
        let task = Task::new(self.runtime.spawn(async move {
            let result = serve(connection, &mut context, message).await;
            Reply { result, context }
        }));

        Box::pin(async {
            task.await.unwrap_or_else(|error| {
                let result = if error.is_panic() {
                    Ok(Piece::reset(Reset::Cancelled).into_message(0))
                } else {
                    Err(Status::internal("the server's runtime has stopped"))
                };
                Reply { result, context: CallContext::default() }
            })
        })
    }
}

/// Returns the message of the call's response. If either body needs a stream, another task goes on with that.
async fn serve(connection: Arc<Connection>, context: &mut CallContext, message: Bytes) -> Result<MessageBuf, Status> {
    let side = Side::Server { _permit: connection.admit().await };
    let max_headers = connection.settings.options.max_headers;
    let (head, first) = match read_request(message, max_headers) {
        Ok(request) => request,
        Err(Malformed::TooLarge) => return Ok(too_large().into_message(0)),
        Err(invalid) => return Err(Status::invalid_argument(invalid.to_string())),
    };
    let timer = time_call(context, head.uri.path())
        .map(|timer| timer.with_timeout(connection.settings.options.time_limit(&head.headers)));

    // An upload, too, waits before this call ends, so that the server's limits for running calls bound its memory.
    let readiness = connection.ready().await;

    if first.then == Then::More {
        // The client can send the rest only after this call's response, so the HTTP response takes the stream.
        let (sender, receiver) = stream::split(accept(context)?, side, max_headers);
        let request = Request::from_parts(head, incoming(first, Some(receiver)));
        tokio::spawn(serve_upload(connection, readiness, request, sender, timer));
        return Ok(nothing());
    }

    let (piece, body) = match connection.respond(readiness, Request::from_parts(head, incoming(first, None))).await {
        Ok(response) => begin(timed(response, timer)),
        Err(reset) => return Ok(Piece::reset(reset).into_message(0)),
    };
    if !body.is_whole() {
        let (sender, _) = stream::split(accept(context)?, side, max_headers);
        tokio::spawn(sender.send_rest(body));
    }
    Ok(piece.into_message(0))
}

async fn serve_upload(
    connection: Arc<Connection>,
    readiness: Readiness,
    request: Request<Body>,
    mut sender: Sender,
    timer: Option<CallTimer>,
) -> Result<(), Closed> {
    let (piece, body) = match sender.while_open(connection.respond(readiness, request)).await? {
        Ok(response) => begin(timed(response, timer)),
        Err(reset) => return sender.send(Piece::reset(reset)).await,
    };
    sender.send(piece).await?;
    sender.send_rest(body).await
}

/// Returns the first piece of a response, and its body.
fn begin(response: Response<Body>) -> (Piece, Outgoing) {
    let (head, body) = response.into_parts();
    let body = Outgoing::new(body);
    (Piece::response(&head, &body.first), body)
}

fn too_large() -> Piece {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    begin(response).0
}

fn nothing() -> MessageBuf {
    MessageBuf::with_capacity(0, 0)
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tunnel").finish_non_exhaustive()
    }
}
