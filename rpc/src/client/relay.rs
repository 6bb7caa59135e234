//! Passes calls on to other servers without decoding them.
//!
//! The *caller* has made the call that this process serves, and the *worker* gets the call that this process makes for it. `passing` has
//! the way of each kind of call, and `errors` decides what the caller learns of a failure. `kinds` finds the kind for callers of
//! gRPC, and `typed` serves gateways that decode their requests.

mod errors;
mod kinds;
mod passing;
mod typed;

use std::sync::Arc;

use bytes::Bytes;

use self::kinds::Kinds;
use super::call::Call;
use super::channel::Channel;
use crate::call::{CallContext, Metadata, MethodName, RawMessage, Reply};
use crate::cluster::Hash;
use crate::service::{KindFuture, MethodId, ReplyFuture, Service, ServiceDescriptor};
use crate::wire::MessageBuf;
use crate::{Code, Status};

/// The metadata that counts the relays which a call has passed.
const HOPS: &str = "ucrpc-hops";

/// The most relays in a row. No honest path is that long, so a call that needs more is going round in a circle.
const MAX_HOPS: u8 = 8;

/// The service of tonic's tunnel, which belongs to its connection.
const TUNNEL: &str = "ucrpc.Tunnel1";

/// A service that passes each call on to a channel. [`Channel::relay`] says what arrives.
///
/// # Examples
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use ucrpc_rpc::{Channel, Relay, Server};
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let worker = start(GreeterServer::new(Hello));
/// let workers = Channel::builder(worker.address()).connect_lazy()?;
/// let gateway = Server::builder().fallback(Relay::new(workers)).listen("127.0.0.1:0").start()?;
///
/// let client = GreeterClient::connect(gateway.address()).await?;
/// assert_eq!(client.greet(HelloRequest { name: "Ada".into() }).await?.greeting, "Hello, Ada!");
/// # Ok(()) }
/// ```
///
/// # Callers of gRPC and JSON
///
/// A request of gRPC does not say whether its method streams. So [`Relay::new`] asks a worker before the first such call of a method, and
/// uses the answer for 10 s. Workers of brpc or of ucrpc 0.2 cannot answer, so their methods count as unary. A stream to them fails when
/// its caller has ended its requests, has sent a second one, or has been silent for 30 s. [`Relay::of`] serves those streams, and also
/// JSON, which needs a schema.
#[derive(Clone)]
pub struct Relay {
    channel: Channel,
    /// `None` if the relay takes every method of every service.
    service: Option<&'static ServiceDescriptor>,
    schema: Option<&'static [u8]>,
    /// The entry of a call's metadata that becomes its key.
    route_by: Option<Arc<str>>,
    kinds: Arc<Kinds>,
}

debug!(Relay, |this| channel: this.channel, service: this.service.map(|service| service.name));

impl Relay {
    /// Creates a relay for all services, to be a server's [`fallback`](crate::server::ServerBuilder::fallback).
    pub fn new(channel: Channel) -> Self {
        Self { channel, service: None, schema: None, route_by: None, kinds: Arc::default() }
    }

    /// Creates a relay for the methods of one service, to be [added](crate::server::ServerBuilder::service) like any other. Each method
    /// has its own metrics and limits.
    ///
    /// `service` is the `DESCRIPTOR` of a generated server's module. JSON and gRPC's reflection need `schema`, which is a serialized
    /// `FileDescriptorSet` with the service's file and all that it imports.
    pub fn of(channel: Channel, service: &'static ServiceDescriptor, schema: Option<&'static [u8]>) -> Self {
        Self { service: Some(service), schema, ..Self::new(channel) }
    }

    /// Makes the entry `name` of each call's metadata its [key](Call::key), so that the calls of a session go to the same server of a
    /// [ring](crate::cluster::Balance::Ring). A call without that entry goes to any server, as all calls do by default. Other
    /// balancers ignore keys.
    #[must_use]
    pub fn route_by(self, name: impl Into<Arc<str>>) -> Self {
        Self { route_by: Some(name.into()), ..self }
    }
}

impl Service for Relay {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        static ANY: ServiceDescriptor = ServiceDescriptor { name: "ucrpc.Relay", methods: &[] };
        self.service.unwrap_or(&ANY)
    }

    fn method(&self, name: &str) -> Option<MethodId> {
        self.service.map_or(Some(MethodId::DYNAMIC), |service| service.method(name))
    }

    fn call(&self, _: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        let key = self.route_by.as_ref().and_then(|name| context.metadata().get_bytes(name));
        let code = key.map_or_else(|| fastrand::u32(..), |key| Hash::Murmur3.of(key));
        self.channel.relay(context, message).request_code(code).into_future()
    }

    fn file_descriptor_set(&self) -> Option<&'static [u8]> {
        self.schema
    }

    fn find_kind<'a>(&'a self, method: &'a MethodName) -> KindFuture<'a> {
        Box::pin(self.kinds.find(&self.channel, method))
    }
}

/// The request of the [`Call`] that [`Channel::relay`] returns.
#[derive(Debug)]
pub struct Relayed {
    /// Only the start of the call takes it.
    context: Option<CallContext>,
    message: RawMessage,
}

impl Channel {
    /// Passes on a call of any kind, which a [`Service`] has got, and results in that call's reply.
    ///
    /// Nothing is decoded, so unknown fields and Python's arrays survive. The worker gets the method, message, attachment, metadata, ids,
    /// deadline and streams, and the caller gets the same of the response. Dropping the future cancels the worker's call.
    ///
    /// - **Credentials** stay here, and so does the metadata `authorization`, `proxy-authorization` and `cookie`. The worker sees this
    ///   channel's identity. To tell it the caller's, set [`Call::metadata`], which replaces a caller's entry of that name.
    /// - **The call is repeated** only if it certainly did not run, unless you make it [`repeatable`](Call::repeatable).
    /// - **A unary call without a deadline** gets the channel's timeout.
    /// - **A slow reader** holds back its own worker. The relay keeps one window of messages for it.
    /// - **On a stream of bytes**, [`finish`](crate::streaming::ByteStream::finish) reports what the far end has received. A later
    ///   call may overtake the stream's messages.
    /// - **Compression, checksums and limits** such as `max_message` apply to each hop alone.
    ///
    /// # Errors
    ///
    /// The reply has a worker's error with its code, text and details. If the worker cannot be reached or is lost, the error is
    /// `Unavailable`, and the caller cannot tell whether the call ran. The server logs the worker's address, and its interceptors find that
    /// in [`Status::server`]. The caller does not get it.
    ///
    /// The metadata `ucrpc-hops` counts the relays of a call, and the ninth one fails it with `FailedPrecondition`. tonic's tunnel, and
    /// brpc's calls with several streams, get `Unimplemented`.
    ///
    /// # Panics
    ///
    /// If the method receives its attachments [on demand](crate::server::ServerBuilder::attachments_on_demand), and there is one.
    ///
    /// # Examples
    ///
    /// This router sends all calls of a user to the same worker of a [ring](crate::cluster::Balance::Ring):
    ///
    /// ```
    /// use bytes::Bytes;
    /// use ucrpc_rpc::service::{MethodId, ReplyFuture, ServiceDescriptor};
    /// use ucrpc_rpc::{CallContext, Channel, Service};
    ///
    /// struct Router(Channel);
    ///
    /// impl Service for Router {
    ///     fn descriptor(&self) -> &'static ServiceDescriptor {
    ///         &ServiceDescriptor { name: "router", methods: &[] }
    ///     }
    ///
    ///     fn method(&self, _name: &str) -> Option<MethodId> {
    ///         Some(MethodId::DYNAMIC)
    ///     }
    ///
    ///     fn call(&self, _: MethodId, cx: CallContext, message: Bytes) -> ReplyFuture {
    ///         let user = cx.metadata().get_bytes("user").cloned().unwrap_or_default();
    ///         self.0.relay(cx, message).key(user).into_future()
    ///     }
    /// }
    /// ```
    pub fn relay(&self, mut context: CallContext, message: Bytes) -> Call<Self, Relayed, Reply> {
        let request = Relayed { context: None, message: RawMessage(message) };
        let mut call =
            Call::new(self.clone(), context.method().clone(), request).repeatable(false).forward(&mut context);
        let options = &mut call.options;
        options.deadline = context.deadline();
        options.log_id = context.log_id();
        options.trace = context.trace();
        options.request_id = context.shared_request_id();
        call.request.context = Some(context);
        call
    }
}

/// Fails if the call in `context` may not be passed on. Otherwise counts this relay in the metadata for the worker.
fn admit(context: &CallContext, onward: &mut Metadata) -> Result<(), Status> {
    let service = &*context.method().service;
    if service == TUNNEL {
        return Err(Status::new(Code::ENOSERVICE, format!("a relay does not pass on the service {service}")));
    }
    if context.stream().is_some_and(|offer| !offer.extra_stream_ids.is_empty()) {
        return Err(Status::unimplemented("a relay passes on only one stream for each call"));
    }

    let hops = context.metadata().get(HOPS).map_or(0, |hops| hops.parse().unwrap_or(MAX_HOPS));
    if hops >= MAX_HOPS {
        let text = format!("the call has passed {MAX_HOPS} relays: check whether they point at each other");
        return Err(Status::failed_precondition(text));
    }
    Ok(onward.insert(HOPS, (hops + 1).to_string())?)
}

/// The call starts at once, so the calls of a connection reach the channel in their order.
impl IntoFuture for Call<Channel, Relayed, Reply> {
    type Output = Reply;
    type IntoFuture = ReplyFuture;

    fn into_future(mut self) -> ReplyFuture {
        let mut context = self.request.context.take().expect("`relay` has set the context");
        let started = admit(&context, &mut self.options.metadata).and_then(|()| {
            let (channel, _, call) = self.serialize(|request, names| MessageBuf::encode(&request.message, names))?;
            passing::start(channel, call, &mut context)
        });
        Box::pin(async move {
            let result = async { started?.finish(&mut context).await }.await;
            Reply { result, context }
        })
    }
}
