//! Tells a connection not to wait for a handler that awaits something else before it asks for its attachment.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::call::{CallContext, MethodName};
use crate::layer::ServerInterceptor;
use crate::service::{KindFuture, MethodId, ReplyFuture, RequestLayout, Service, ServiceDescriptor};

/// Stands for the service of a method that receives attachments on demand, so that other methods pay nothing for this.
pub(super) struct Impatient(pub(super) Arc<dyn Service>);

impl Service for Impatient {
    fn call(&self, method: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        let mut patience = context.request_attachment().patience();
        let mut handler = self.0.call(method, context, message);
        if patience.is_none() {
            return handler;
        }
        Box::pin(std::future::poll_fn(move |cx| {
            let polled = handler.as_mut().poll(cx);
            // This does nothing if the handler has asked in its first poll.
            if let Some(patience) = patience.take().filter(|_| polled.is_pending()) {
                patience.end(Duration::ZERO);
            }
            polled
        }))
    }

    fn descriptor(&self) -> &'static ServiceDescriptor {
        self.0.descriptor()
    }

    fn method(&self, name: &str) -> Option<MethodId> {
        self.0.method(name)
    }

    fn file_descriptor_set(&self) -> Option<&'static [u8]> {
        self.0.file_descriptor_set()
    }

    fn request_layout(&self, method: MethodId) -> Option<&'static RequestLayout> {
        self.0.request_layout(method)
    }

    fn find_kind<'a>(&'a self, method: &'a MethodName) -> KindFuture<'a> {
        self.0.find_kind(method)
    }

    fn interceptors(&self) -> &[Arc<dyn ServerInterceptor>] {
        self.0.interceptors()
    }
}
