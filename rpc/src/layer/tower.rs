//! Connects this crate with tower's layers. Needs the feature `tower`.
//!
//! - [`Channel`] is a `tower_service::Service<RawCall>`. Stack layers onto it, and give the stack to a generated client as a [`Layered`].
//! - [`LayeredService`] puts layers around a [`Service`] on the server.
//!
//! ```
//! # use ucrpc_rpc::{testing, Server, tower::Layered};
//! # let (_server, channel) = testing::pair(Server::builder(), |channel| channel).unwrap();
//! let stack = tower::ServiceBuilder::new().concurrency_limit(8).service(channel);
//! let caller = Layered::new(stack); // EchoClient::new(caller)
//! # drop(caller);
//! ```
//!
//! Layers that use tokio's timers, such as `tower::timeout`, need its runtime: on the client where the call is polled,
//! on the server with [`handlers_on`](crate::server::ServerBuilder). This crate's own deadlines need no runtime.

use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use tower_service::Service as TowerService;
use ucrpc_transport::__private::Mutex;

use super::opener::Opener;
use crate::call::{CallContext, MethodName, RawResponse, Reply};
use crate::client::ChannelCall;
use crate::client::{RawCall, RawCaller};
use crate::layer::ServerInterceptor;
use crate::service::{KindFuture, MethodId, ReplyFuture, RequestLayout, Service, ServiceDescriptor};
use crate::{Channel, Code, Status};

type BoxError = Box<dyn Error + Send + Sync>;

impl TowerService<RawCall> for Channel {
    type Response = RawResponse;
    type Error = Status;
    type Future = ChannelCall;

    /// Always ready: calls wait for connections themselves, within their deadlines.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut call: RawCall) -> ChannelCall {
        match Opener::take_from(&mut call) {
            Some(opener) => ChannelCall::streaming(opener.start(self.clone(), call)),
            None => RawCaller::call(self, call),
        }
    }
}

/// Lets generated clients call through a stack of tower layers. Clones share the stack. Each call uses a clone of its
/// service.
///
/// An error that is not a [`Status`] becomes [`Code::EINTERNAL`] with the error's text, unless a layer maps it.
///
/// # Streams
///
/// Methods that are declared with `stream` work if the stack ends in a [`Channel`]. The layers see one [`RawCall`], whose
/// `options.stream` is set, and one response. They do not see the messages of a stream. As with tonic, a layer such as a
/// timeout or a concurrency limit therefore covers a call until awaiting it returns:
///
/// | who streams | the layers see this response |
/// |---|---|
/// | the server, or both sides | the one that opens the stream |
/// | only the client | the server's answer to the requests |
///
/// A layer may send a call again with [`RawCall::duplicate`]. The caller then reads the stream that was opened last. If only
/// the client streams, its requests can be sent only once, so another attempt fails with [`Code::EINVAL`] if an earlier one
/// has opened its stream.
///
/// A layer must pass on the call's `options`, and cannot answer by itself if the caller expects a stream. Such a call fails
/// with [`Code::EINVAL`], and so does a streaming method on a stack that does not end in a `Channel`.
pub struct Layered<T> {
    service: Arc<Mutex<T>>,
}

impl<T> Layered<T> {
    /// Calls go through `service`.
    pub fn new(service: T) -> Self {
        Self { service: Arc::new(Mutex::new(service)) }
    }
}

impl<T> Clone for Layered<T> {
    fn clone(&self) -> Self {
        Self { service: self.service.clone() }
    }
}

debug!(Layered<T>);

impl<T> RawCaller for Layered<T>
where
    T: TowerService<RawCall, Response = RawResponse> + Clone + Send + 'static,
    T::Error: Into<BoxError>,
    T::Future: Send,
{
    /// Starts when it is first polled.
    type Future = Pin<Box<dyn Future<Output = Result<RawResponse, Status>> + Send>>;

    fn call(&self, call: RawCall) -> Self::Future {
        let mut service = clone_of(&self.service);
        Box::pin(async move {
            poll_fn(|cx| service.poll_ready(cx)).await.map_err(to_status)?;
            service.call(call).await.map_err(to_status)
        })
    }
}

/// A call as layers on the server see it.
#[derive(Debug)]
pub struct ServerCall {
    /// The method; its name is in the context.
    pub method: MethodId,
    /// What came with the message, and what travels with the reply.
    pub context: CallContext,
    /// The serialized message, decompressed.
    pub message: Bytes,
}

/// The innermost service of a server's stack, which the layers wrap.
#[derive(Clone)]
pub struct Innermost(Arc<dyn Service>);

debug!(Innermost, |this| service: this.0.descriptor().name);

impl TowerService<ServerCall> for Innermost {
    type Response = Reply;
    type Error = !;
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: ServerCall) -> Answering {
        Answering(self.0.call(call.method, call.context, call.message))
    }
}

/// Future of [`Innermost`]: the running handler.
#[must_use = "dropping it cancels the call"]
pub struct Answering(ReplyFuture);

impl Future for Answering {
    type Output = Result<Reply, !>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(cx).map(Ok)
    }
}

debug!(Answering);

/// A service inside tower layers, for [`ServerBuilder::service`](crate::server::ServerBuilder::service).
///
/// If a layer fails with a [`Status`], the call ends with it. Any other error becomes [`Code::EINTERNAL`] with its
/// text.
pub struct LayeredService<T> {
    inner: Arc<dyn Service>,
    stack: Mutex<T>,
}

impl<T> LayeredService<T> {
    /// Wraps `service` with `layer`, for example `|inner| ServiceBuilder::new().concurrency_limit(8).service(inner)`.
    pub fn new(service: impl Service, layer: impl FnOnce(Innermost) -> T) -> Self {
        let inner: Arc<dyn Service> = Arc::new(service);
        let stack = Mutex::new(layer(Innermost(inner.clone())));
        Self { inner, stack }
    }
}

debug!(LayeredService<T>, |this| inner: this.inner.descriptor().name);

impl<T> Service for LayeredService<T>
where
    T: TowerService<ServerCall, Response = Reply> + Clone + Send + 'static,
    T::Error: Into<BoxError>,
    T::Future: Send,
{
    fn descriptor(&self) -> &'static ServiceDescriptor {
        self.inner.descriptor()
    }

    fn method(&self, name: &str) -> Option<MethodId> {
        self.inner.method(name)
    }

    fn file_descriptor_set(&self) -> Option<&'static [u8]> {
        self.inner.file_descriptor_set()
    }

    fn request_layout(&self, method: MethodId) -> Option<&'static RequestLayout> {
        self.inner.request_layout(method)
    }

    fn find_kind<'a>(&'a self, method: &'a MethodName) -> KindFuture<'a> {
        self.inner.find_kind(method)
    }

    fn interceptors(&self) -> &[Arc<dyn ServerInterceptor>] {
        self.inner.interceptors()
    }

    fn call(&self, method: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        let mut stack = clone_of(&self.stack);
        Box::pin(async move {
            let name = context.method().clone();
            let served = async {
                poll_fn(|cx| stack.poll_ready(cx)).await?;
                stack.call(ServerCall { method, context, message }).await
            };
            served.await.unwrap_or_else(|error: T::Error| Reply {
                result: Err(to_status(error)),
                context: CallContext::new(name),
            })
        })
    }
}

fn clone_of<T: Clone>(service: &Mutex<T>) -> T {
    service.lock().clone()
}

fn to_status(error: impl Into<BoxError>) -> Status {
    match error.into().downcast::<Status>() {
        Ok(status) => *status,
        Err(other) => Status::new(Code::EINTERNAL, other.to_string()),
    }
}
