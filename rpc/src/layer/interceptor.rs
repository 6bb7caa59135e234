//! Interceptors: hooks around each call of a server.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::Status;
use crate::call::{CallContext, Extensions, MethodName, Peer, Reply};
use crate::service::{KindFuture, MethodId, ReplyFuture, RequestLayout, Service, ServiceDescriptor};

/// Runs around each call of a server or a service: for logs, metrics, authorization.
///
/// For each call, [`request`](Self::request) and [`end`](Self::end) run exactly once. Calls that the server refuses
/// before that, for example because of a limit, are only counted in [`ServerStats`](crate::server::ServerStats).
///
/// An interceptor runs on the dispatcher's thread, so it must not block, and its methods are not `async`. A check that waits belongs in
/// [`ServerBuilder::identify`](crate::server::ServerBuilder::identify), a tower layer or the handler. A panic fails only that call.
pub trait ServerInterceptor: Send + Sync + 'static {
    /// Runs before the handler, in the order in which the interceptors were added. An error ends the call.
    ///
    /// # Errors
    ///
    /// The caller gets this error instead of the handler's reply.
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        let _ = context;
        Ok(())
    }

    /// Runs after the handler, in reverse order, and may change the reply. It does not run if there is no reply because
    /// the handler panicked or was dropped.
    fn reply(&self, reply: &mut Reply) {
        let _ = reply;
    }

    /// Runs at the end of the call, in reverse order, also if the call was cancelled, expired or panicked.
    fn end(&self, call: &EndedCall<'_>) {
        let _ = call;
    }
}

/// What a [`ServerInterceptor`] learns at the end of a call.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct EndedCall<'a> {
    /// The method that was called.
    pub method: &'a MethodName,
    /// The client.
    pub peer: &'a Peer,
    /// What interceptors left in the call's context when it began.
    pub extensions: &'a Extensions,
    /// What the caller was told. If the caller has cancelled the call, the code is
    /// [`ECANCELED`](crate::Code::ECANCELED).
    pub result: Result<(), &'a Status>,
    /// How long it took, from the first interceptor on.
    pub latency: Duration,
}

/// A service with interceptors of its own: see [`Service::with_interceptor`].
pub struct Intercepted<S> {
    service: S,
    interceptors: Vec<Arc<dyn ServerInterceptor>>,
}

impl<S: Service> Intercepted<S> {
    pub(crate) fn new(service: S, interceptor: impl ServerInterceptor) -> Self {
        let mut interceptors = service.interceptors().to_vec();
        interceptors.push(Arc::new(interceptor));
        Self { service, interceptors }
    }
}

impl<S: Service> Service for Intercepted<S> {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        self.service.descriptor()
    }

    fn method(&self, name: &str) -> Option<MethodId> {
        self.service.method(name)
    }

    fn call(&self, method: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        self.service.call(method, context, message)
    }

    fn file_descriptor_set(&self) -> Option<&'static [u8]> {
        self.service.file_descriptor_set()
    }

    fn request_layout(&self, method: MethodId) -> Option<&'static RequestLayout> {
        self.service.request_layout(method)
    }

    fn find_kind<'a>(&'a self, method: &'a MethodName) -> KindFuture<'a> {
        self.service.find_kind(method)
    }

    fn interceptors(&self) -> &[Arc<dyn ServerInterceptor>] {
        &self.interceptors
    }
}

impl<S: std::fmt::Debug> std::fmt::Debug for Intercepted<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Intercepted").field(&self.service).finish()
    }
}
