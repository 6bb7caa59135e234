//! The server's side of a call: services whose methods take and return serialized messages.
//!
//! Generated code implements [`Service`]. A gateway uses [`Relay`](crate::Relay), or implements it by hand.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashMap;

pub use crate::call::decode::layout::RequestLayout;
use crate::call::{CallContext, MethodName, Reply};
use crate::layer::{Intercepted, ServerInterceptor};
use crate::streaming::{ByteStream, StreamConfig};
use crate::wire::StreamKind;
use crate::{Code, Status};

/// The index of a method in its service's descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MethodId(pub u32);

impl MethodId {
    /// A method that is not in the descriptor, for services that accept any name. The call's context has the name.
    pub const DYNAMIC: Self = Self(u32::MAX);
}

/// A method, as its `.proto` file declares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MethodDescriptor {
    /// Bare name, as on the wire.
    pub name: &'static str,
    /// Whether the request is declared as a stream.
    pub client_streaming: bool,
    /// Whether the response is declared as a stream.
    pub server_streaming: bool,
}

/// A service, as its `.proto` file declares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceDescriptor {
    /// Full name: `package.Service`.
    pub name: &'static str,
    /// The methods. A [`MethodId`] is an index into this list.
    pub methods: &'static [MethodDescriptor],
}

impl ServiceDescriptor {
    /// The name without the package.
    pub fn bare_name(&self) -> &'static str {
        self.name.rsplit('.').next().unwrap_or(self.name)
    }

    /// The method called `name`.
    pub fn method(&self, name: &str) -> Option<MethodId> {
        self.methods.iter().position(|method| method.name == name).map(|at| MethodId(at as u32))
    }
}

/// A running handler. The server first polls it on the dispatcher's thread unless it has a pool, and later perhaps on
/// another one. Dropping it cancels the call.
pub type ReplyFuture = Pin<Box<dyn Future<Output = Reply> + Send>>;

/// The result of [`Service::find_kind`].
#[doc(hidden)]
pub type KindFuture<'a> = Pin<Box<dyn Future<Output = Result<Option<StreamKind>, Status>> + Send + 'a>>;

/// A set of methods that take and return serialized messages. Generated code implements it, and gateways may, too.
pub trait Service: Send + Sync + 'static {
    /// Name and methods. Each call must return the same.
    fn descriptor(&self) -> &'static ServiceDescriptor;

    /// Finds the method called `name`. For `None` the caller gets [`Code::ENOMETHOD`].
    fn method(&self, name: &str) -> Option<MethodId> {
        self.descriptor().method(name)
    }

    /// Starts a call. `message` is already decompressed. Neither this nor the future may block, unless the server is
    /// [concurrent](crate::server::ServerBuilder::concurrent).
    fn call(&self, method: MethodId, context: CallContext, message: Bytes) -> ReplyFuture;

    /// The service's `.proto` file and all that it imports, as a serialized `FileDescriptorSet`. JSON and gRPC's
    /// reflection need it. Generated code has it after `ucrpc_build::configure().descriptors(true)`.
    fn file_descriptor_set(&self) -> Option<&'static [u8]> {
        None
    }

    /// Lets the server count a method's requests against [`max_running_bytes`](crate::server::ServerBuilder::max_running_bytes) with
    /// the size that they have when they are decoded. With `None`, their serialized size counts. Generated code implements this, and
    /// a service that wraps another one must pass it on.
    fn request_layout(&self, _method: MethodId) -> Option<&'static RequestLayout> {
        None
    }

    /// Finds out which sides stream in a method that the descriptor lacks, for protocols whose requests do not say. A method of unknown
    /// kind counts as unary. A service that wraps another one should pass this on.
    #[doc(hidden)]
    fn find_kind<'a>(&'a self, _method: &'a MethodName) -> KindFuture<'a> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// The interceptors of this service. They run inside those of the server.
    fn interceptors(&self) -> &[Arc<dyn ServerInterceptor>] {
        &[]
    }

    /// Adds an interceptor for the calls of this service alone.
    fn with_interceptor(self, interceptor: impl ServerInterceptor) -> Intercepted<Self>
    where
        Self: Sized,
    {
        Intercepted::new(self, interceptor)
    }
}

/// Replies that the service does not have the method: [`Code::ENOMETHOD`].
pub fn no_such_method(context: CallContext) -> ReplyFuture {
    let name = context.method();
    let text = format!("method {}/{} not found", name.service, name.method);
    Box::pin(std::future::ready(Reply { result: Err(Status::new(Code::ENOMETHOD, text)), context }))
}

/// The stream that a caller offers with a call: the low-level way, for streams next to ordinary calls.
///
/// A method that is declared with `stream` does not need it: it takes and returns [`Streaming`](crate::Streaming).
///
/// ```
/// # use ucrpc_rpc::{CallContext, Status, service::StreamOffer, streaming::StreamConfig};
/// async fn tail(cx: &mut CallContext) -> Result<(), Status> {
///     let mut stream = StreamOffer::from_context(cx)?.accept(cx, StreamConfig::default())?;
///     // The response opens the stream, so another task has to write.
///     tokio::spawn(async move {
///         stream.send(&b"a line"[..]).await?;
///         stream.close();
///         Ok::<_, Status>(())
///     });
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct StreamOffer {
    settings: crate::wire::StreamSettings,
}

impl StreamOffer {
    /// Takes the offer out of a call.
    ///
    /// # Errors
    ///
    /// [`Code::EREQUEST`] if the call offers no stream.
    pub fn from_context(context: &CallContext) -> Result<Self, Status> {
        let none = || Status::new(Code::EREQUEST, "this method needs a stream, and the call offers none");
        Ok(Self { settings: context.stream().ok_or_else(none)?.clone() })
    }

    /// The caller's settings.
    pub fn settings(&self) -> &crate::wire::StreamSettings {
        &self.settings
    }

    /// Accepts the stream. Its settings travel with the response. To refuse the stream, drop the offer.
    ///
    /// The stream cannot be written to before the handler has returned, because the response goes first.
    ///
    /// # Errors
    ///
    /// [`Code::ELIMIT`] if the connection has too many streams. [`Code::EREQUEST`] if the call did not come through a
    /// server.
    pub fn accept(self, context: &mut CallContext, config: StreamConfig) -> Result<ByteStream, Status> {
        let no_stream = || Status::new(Code::EINTERNAL, "no stream was accepted");
        context.accept_offered(config, false)?.pop().map(ByteStream::new).ok_or_else(no_stream)
    }

    /// How many streams the caller offers: one, unless a brpc client creates several with one call.
    pub fn count(&self) -> usize {
        1 + self.settings.extra_stream_ids.len()
    }

    /// Accepts all streams that the caller offers, in its order. [`Self::accept`] takes only the first: what the caller
    /// writes to the others is answered with a reset.
    ///
    /// # Errors
    ///
    /// As [`Self::accept`].
    pub fn accept_all(self, context: &mut CallContext, config: StreamConfig) -> Result<Vec<ByteStream>, Status> {
        Ok(context.accept_offered(config, true)?.into_iter().map(ByteStream::new).collect())
    }
}

/// A service cannot be added.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RegisterError {
    /// Another service has the same full name.
    #[error("another service is called {0}: give each service its own name")]
    Duplicate(&'static str),
    /// The server already has a fallback service.
    #[error("a fallback service is already set: a server can have only one")]
    DuplicateFallback,
}

/// The service that a channel calls in order to be refused, by brpc too. A fallback does not get those calls.
pub(crate) const NOBODY: &str = "ucrpc.Nobody";

/// The services of a server, found by full name (`package.Service`) or by bare name.
///
/// If several services share a bare name, only their full names find them.
#[derive(Clone, Default)]
pub struct Registry {
    /// By their full names. No peer chooses the keys, so a fast hash is safe.
    services: FxHashMap<&'static str, Arc<dyn Service>>,
    /// By their bare names. An ambiguous one has `None`.
    bare: FxHashMap<&'static str, Option<Arc<dyn Service>>>,
    fallback: Option<Arc<dyn Service>>,
}

impl Registry {
    /// No services.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a service.
    ///
    /// # Errors
    ///
    /// If another service has the same full name.
    pub fn add(&mut self, service: Arc<dyn Service>) -> Result<(), RegisterError> {
        let descriptor = service.descriptor();
        if self.services.contains_key(descriptor.name) {
            return Err(RegisterError::Duplicate(descriptor.name));
        }
        self.bare.entry(descriptor.bare_name()).and_modify(|other| *other = None).or_insert(Some(service.clone()));
        self.services.insert(descriptor.name, service);
        Ok(())
    }

    /// Handles calls to unregistered services, for example in a gateway.
    ///
    /// # Errors
    ///
    /// If a fallback was set before.
    pub fn set_fallback(&mut self, service: Arc<dyn Service>) -> Result<(), RegisterError> {
        if self.fallback.is_some() {
            return Err(RegisterError::DuplicateFallback);
        }
        self.fallback = Some(service);
        Ok(())
    }

    /// The services that were added, without the fallback.
    pub(crate) fn services(&self) -> impl Iterator<Item = &Arc<dyn Service>> {
        self.services.values()
    }

    /// Finds a method.
    ///
    /// # Errors
    ///
    /// [`Code::ENOSERVICE`] or [`Code::ENOMETHOD`].
    pub fn resolve(&self, service: &str, method: &str) -> Result<(&Arc<dyn Service>, MethodId), Status> {
        let fallback = || self.fallback.as_ref().filter(|_| service != NOBODY);
        // A service without a package owns its bare name, which is also its full name.
        let found = self.services.get(service).or_else(|| self.bare.get(service)?.as_ref()).or_else(fallback);
        let found = found.ok_or_else(|| match self.bare.get(service) {
            Some(_) => {
                Status::new(Code::ENOSERVICE, format!("several services are called {service}: use the full name"))
            }
            None => Status::new(Code::ENOSERVICE, format!("service {service} not found")),
        })?;
        match found.method(method) {
            Some(id) => Ok((found, id)),
            None => Err(Status::new(Code::ENOMETHOD, format!("method {service}/{method} not found"))),
        }
    }
}

debug!(Registry, |this| names: this.services.keys(), fallback: this.fallback.as_ref().map(|it| it.descriptor().name));
