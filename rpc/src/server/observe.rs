//! The interceptors around a call. Each sees the call begin and end exactly once, however it ends.

use std::sync::Arc;
use std::time::Instant;

use super::{ServerInner, runtime};
use crate::call::{CallContext, Extensions, MethodName, Peer, Reply};
use crate::layer::{EndedCall, ServerInterceptor};
use crate::service::Service;
use crate::{Code, Status};

/// A call that interceptors have seen begin.
pub(super) struct Observed {
    server: Arc<ServerInner>,
    /// Those that have seen it begin, in this order.
    interceptors: Vec<Arc<dyn ServerInterceptor>>,
    begun: Instant,
    method: MethodName,
    peer: Arc<Peer>,
    extensions: Extensions,
    over: bool,
}

impl Observed {
    /// Shows a new call to the interceptors, until one refuses it. `None` if there are no interceptors.
    #[inline]
    pub(super) fn begin(
        server: &Arc<ServerInner>,
        service: &dyn Service,
        context: &mut CallContext,
    ) -> Option<(Box<Self>, Result<(), Status>)> {
        Self::is_wanted(server, service).then(|| Self::show(server, service, context))
    }

    #[inline]
    pub(super) fn is_wanted(server: &ServerInner, service: &dyn Service) -> bool {
        !server.interceptors.is_empty() || !service.interceptors().is_empty()
    }

    fn show(
        server: &Arc<ServerInner>,
        service: &dyn Service,
        context: &mut CallContext,
    ) -> (Box<Self>, Result<(), Status>) {
        let begun = Instant::now();
        let (mut interceptors, mut passed) = (Vec::new(), Ok(()));
        for interceptor in server.interceptors.iter().chain(service.interceptors()) {
            interceptors.push(interceptor.clone());
            passed = runtime::guard(server, || interceptor.request(context)).and_then(|passed| passed);
            if passed.is_err() {
                break;
            }
        }
        let observed = Self {
            server: server.clone(),
            interceptors,
            begun,
            method: context.method().clone(),
            peer: context.shared_peer(),
            extensions: context.extensions().clone(),
            over: false,
        };
        (Box::new(observed), passed)
    }

    pub(super) fn reply(&self, reply: &mut Reply) {
        for interceptor in self.interceptors.iter().rev() {
            if let Err(status) = runtime::guard(&self.server, || interceptor.reply(reply)) {
                reply.result = Err(status);
            }
        }
    }

    /// Shows the end of the call to the interceptors.
    pub(super) fn end(&mut self, result: Result<(), &Status>) {
        self.over = true;
        let latency = self.begun.elapsed();
        let Self { method, peer, extensions, .. } = &*self;
        for interceptor in self.interceptors.iter().rev() {
            let call = EndedCall { method, peer, extensions, result, latency };
            // A panic is logged. The call has its result already.
            let _ = runtime::guard(&self.server, || interceptor.end(&call));
        }
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        if !self.over {
            self.end(Err(&Status::new(Code::ECANCELED, "the server dropped the call")));
        }
    }
}
