//! The interceptors around a call. Each sees the call begin and end exactly once, however it ends.

use std::sync::Arc;
use std::time::Duration;

use super::execution::panics;
use super::shared::ServerInner;
use crate::Status;
use crate::call::interrupt::Interrupts;
use crate::call::{Binding, CallContext, Extensions, Reply};
use crate::moves::fill;
use crate::service::Service;
use crate::{EndedCall, ServerInterceptor};

/// A call that interceptors have seen begin. Its owner must call [`Self::end`].
pub(super) struct Observed {
    /// How many have seen it begin: first the server's, and then those of the service.
    seen: usize,
    /// `None` if the service has no interceptors.
    service: Option<Arc<dyn Service>>,
    binding: Arc<Binding>,
    extensions: Extensions,
}

impl Observed {
    #[inline]
    pub(super) fn is_wanted(server: &ServerInner, service: &dyn Service) -> bool {
        !server.interceptors.is_empty() || !service.interceptors().is_empty()
    }

    /// Shows a new call to the interceptors, until one refuses it. Fills `observed` in either case.
    #[inline]
    pub(super) fn begin(
        observed: &mut Option<Self>,
        server: &ServerInner,
        service: &Arc<dyn Service>,
        context: &mut CallContext,
    ) -> Result<(), Status> {
        let (own, mut seen, mut passed) = (service.interceptors(), 0, Ok(()));
        for interceptor in server.interceptors.iter().chain(own) {
            seen += 1;
            if let Ok(Err(status)) | Err(status) = panics::guard(server, || interceptor.request(context)) {
                passed = Err(status);
                break;
            }
        }
        let extensions = context.extensions().clone();
        let service = (!own.is_empty()).then(|| service.clone());
        fill(observed, Self { seen, service, binding: context.binding().clone(), extensions });
        passed
    }

    /// What the interceptors have said may end the call.
    pub(super) fn interrupts(&self) -> Interrupts {
        Interrupts::of(&self.extensions)
    }

    /// A context for a reply that does not come from the handler.
    pub(super) fn new_context(&self) -> CallContext {
        CallContext::new(self.binding.method.clone())
    }

    /// Those that have seen the call begin, the last one first.
    fn unwind<'a>(&'a self, server: &'a ServerInner) -> impl Iterator<Item = &'a Arc<dyn ServerInterceptor>> {
        let (outer, own) =
            (&server.interceptors, self.service.as_ref().map_or(&[][..], |service| service.interceptors()));
        (0..self.seen).rev().filter_map(move |at| outer.get(at).or_else(|| own.get(at - outer.len())))
    }

    pub(super) fn reply(&self, server: &ServerInner, reply: &mut Reply) {
        for interceptor in self.unwind(server) {
            if let Err(status) = panics::guard(server, || interceptor.reply(reply)) {
                reply.result = Err(status);
            }
        }
    }

    /// Shows the end of the call to the interceptors.
    pub(super) fn end(&self, server: &ServerInner, result: Result<(), &Status>, latency: Duration) {
        let Self { binding, extensions, .. } = self;
        let call = EndedCall { method: &binding.method, peer: binding.peer(), extensions, result, latency };
        for interceptor in self.unwind(server) {
            // A panic is logged. The call has its result already.
            let _ = panics::guard(server, || interceptor.end(&call));
        }
    }
}
