//! Serves a call, independent of the protocol that carries it.
//!
//! A protocol takes four steps:
//!
//! 1. [`ServerInner::resolve`] finds the method. Then the protocol reads the message.
//! 2. [`Method::admit`] checks the limits, and takes a place for the call.
//! 3. [`Admitted::start`] runs the interceptors, and polls the handler once.
//! 4. If the handler has to wait, [`Running`] is the rest of the call.
//!
//! Dropping the call at any step ends it and frees its place. [`Running::end`] also says why.

use std::error::Error;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;

use super::limits::{MethodLimit, Taken};
use super::notices::{Called, Hold, report_cause};
use super::observe::Observed;
use super::{ServerInner, ServerPhase, count};
use super::{runtime, traced};
use crate::call::{CallContext, Inherited, MethodName, Reply};
use crate::service::{MethodId, ReplyFuture, Service};
use crate::{Code, Status};

impl ServerInner {
    /// Finds the method of a new call. Refuses the call if the server is stopping.
    pub(crate) fn resolve(self: &Arc<Self>, service: &str, method: &str) -> Result<Method<'_>, Status> {
        if self.life.phase() != ServerPhase::Running {
            count(&self.counters.too_late);
            return Err(self.refusal(Status::new(Code::ELOGOFF, "the server is stopping")));
        }
        // A service may look up methods with its own code, which may panic.
        let found = runtime::guard(self, || self.registry.resolve(service, method)).and_then(|found| found);
        let (service, id) = found.map_err(|status| self.refusal(status))?;
        Ok(Method { server: self, service, id })
    }

    /// The method of a call that has the same names as one before. `None` if the server is stopping.
    #[inline]
    pub(crate) fn known<'a>(self: &'a Arc<Self>, known: &'a KnownMethod) -> Option<Method<'a>> {
        let running = self.life.phase() == ServerPhase::Running;
        running.then_some(Method { server: self, service: &known.service, id: known.id })
    }

    /// Whether the large attachments of this method stay at the client until its handler asks for them.
    pub(crate) fn is_on_demand(&self, service: &str, method: &str) -> bool {
        let found = runtime::guard(self, || self.registry.resolve(service, method)).and_then(|found| found);
        found.is_ok_and(|(service, id)| self.on_demand.contains(&(service.descriptor().name, id)))
    }
}

/// A method that a call has found, for the next call with the same names.
pub(crate) struct KnownMethod {
    pub(super) service: Arc<dyn Service>,
    pub(super) id: MethodId,
}

impl KnownMethod {
    /// The method of a call that was accepted before. That call goes on even if the server is stopping by now.
    pub(super) fn of<'a>(&'a self, server: &'a Arc<ServerInner>) -> Method<'a> {
        Method { server, service: &self.service, id: self.id }
    }
}

/// A method of a server.
#[derive(Clone, Copy)]
pub(crate) struct Method<'a> {
    server: &'a Arc<ServerInner>,
    service: &'a Arc<dyn Service>,
    id: MethodId,
}

impl<'a> Method<'a> {
    /// The method's name. Only for methods that the service does not declare, this copies the caller's names.
    #[inline]
    pub(crate) fn name(&self, service: &str, method: &str) -> MethodName {
        let descriptor = self.service.descriptor();
        match descriptor.methods.get(self.id.0 as usize) {
            Some(method) => MethodName::from_static(descriptor.name, method.name),
            None => MethodName::new(service.to_owned(), method.to_owned()),
        }
    }

    /// Remembers the method, if its service declares it. Others may be found by code that answers differently next time.
    pub(crate) fn to_known(self) -> Option<KnownMethod> {
        self.service.descriptor().methods.get(self.id.0 as usize)?;
        Some(self.keep())
    }

    /// Remembers the method while its call's message arrives.
    pub(super) fn keep(self) -> KnownMethod {
        KnownMethod { service: self.service.clone(), id: self.id }
    }

    /// As [`ServerInner::is_on_demand`].
    #[inline]
    pub(crate) fn is_on_demand(&self) -> bool {
        let on_demand = &self.server.on_demand;
        !on_demand.is_empty() && on_demand.contains(&(self.service.descriptor().name, self.id))
    }

    /// Takes a place for a call whose request has `bytes`. The error says which limit is reached.
    #[inline]
    pub(crate) fn admit(self, bytes: usize) -> Result<Admitted<'a>, Status> {
        match self.server.admission.enter(self.service.descriptor().name, self.id, bytes) {
            Ok(taken) => Ok(Admitted { method: self, taken }),
            Err(status) => {
                count(&self.server.counters.limited);
                Err(self.server.refusal(status))
            }
        }
    }
}

/// What has to happen at the end of a call.
struct Ending {
    called: Called,
    observed: Option<Box<Observed>>,
    /// `None` unless latencies are measured.
    begun: Option<Instant>,
}

impl Ending {
    /// Runs the interceptors on the result of a call. `handler_ran` says whether its handler had started.
    #[inline]
    fn finish(self, server: &ServerInner, result: Result<Reply, Status>, handler_ran: bool) -> Result<Reply, Status> {
        let mut result = result.map_err(|status| status.after_handler(handler_ran));
        if let (Ok(reply), Some(observed)) = (&mut result, &self.observed) {
            observed.reply(reply);
        }
        if let Ok(Reply { result: Err(status), .. }) = &mut result {
            status.set_after_handler(handler_ran);
        }
        self.tell(server, result.as_ref().map_or_else(Err, |reply| reply.result.as_ref().map(drop)));
        result
    }

    /// Tells the log and the interceptors how the call has ended.
    #[inline]
    fn tell(self, server: &ServerInner, result: Result<(), &Status>) {
        if let Some((status, cause)) = result.err().and_then(|status| Some((status, status.source()?))) {
            report_cause(server, self.called, status, cause);
        }
        if let (Some(latencies), Some(begun)) = (&server.latencies, self.begun) {
            latencies.record(self.called, begun.elapsed(), result.err().map(Status::code));
        }
        if let Some(mut observed) = self.observed {
            observed.end(result);
        }
    }
}

/// A call that has a place among those that run.
pub(crate) struct Admitted<'a> {
    method: Method<'a>,
    taken: Taken<&'a Arc<MethodLimit>>,
}

/// A call after the first poll of its handler.
pub(crate) enum Started {
    /// The call has ended. An error means that the handler panicked, and there is no reply.
    Ended(Result<Reply, Status>),
    Running(Running),
}

impl Admitted<'_> {
    /// Runs the interceptors, and the handler until it ends or has to wait.
    #[inline]
    pub(crate) fn start(self, mut context: CallContext, message: Bytes, cx: &mut Context<'_>) -> Started {
        let Method { server, service, id } = self.method;
        let called = Called { service: service.descriptor(), method: id };
        let begun = server.latencies.as_ref().map(|latencies| latencies.begin());
        let observed = match Observed::begin(server, &**service, &mut context) {
            None => None,
            Some((observed, Ok(()))) => Some(observed),
            Some((observed, Err(status))) => {
                let ending = Ending { called, observed: Some(observed), begun };
                return self.ended(ending, Ok(Reply { result: Err(status), context }), false);
            }
        };
        let ending = Ending { called, observed, begun };
        count(&server.counters.started);
        let inherited = context.inherited();
        let hold = Hold::begin();
        let future = match runtime::guard_handler(server, called, || {
            inherited.enter(|| traced::call(&**service, id, context, message))
        }) {
            Ok(future) => future,
            Err(status) => return self.ended(ending, Err(status), true),
        };
        let mut future = server.handlers.place(future, inherited);
        let polled = runtime::poll(server, called, &mut future, inherited, cx);
        hold.end(server, called);
        match polled {
            Poll::Ready(result) => {
                runtime::discard(server, future);
                self.ended(ending, result, true)
            }
            Poll::Pending => {
                let taken = self.taken.to_owned();
                // From now on `Running` has the place, and frees it.
                std::mem::forget(self);
                let running =
                    Running { server: server.clone(), handler: Some(future), inherited, taken, ending: Some(ending) };
                Started::Running(running)
            }
        }
    }

    #[inline]
    fn ended(self, ending: Ending, result: Result<Reply, Status>, handler_ran: bool) -> Started {
        let server = self.method.server;
        // Free the place before the caller learns of the end, so that its next call finds it.
        drop(self);
        Started::Ended(ending.finish(server, result, handler_ran))
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.method.server.admission.leave(&self.taken);
    }
}

/// A call whose handler has to wait.
pub(crate) struct Running {
    server: Arc<ServerInner>,
    /// `None` after the end.
    handler: Option<ReplyFuture>,
    inherited: Inherited,
    taken: Taken<Arc<MethodLimit>>,
    /// `None` after the end.
    ending: Option<Ending>,
}

impl Running {
    /// When the caller stops waiting. The protocol has to end the call then.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.inherited.deadline.instant()
    }

    /// Polls the handler. An error means that the handler panicked, and there is no reply.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Reply, Status>> {
        let (Some(future), Some(ending)) = (&mut self.handler, &self.ending) else { return Poll::Pending };
        let hold = Hold::begin();
        let polled = runtime::poll(&self.server, ending.called, future, self.inherited, cx);
        hold.end(&self.server, ending.called);
        let result = std::task::ready!(polled);
        self.free();
        let Some(ending) = self.ending.take() else { return Poll::Pending };
        Poll::Ready(ending.finish(&self.server, result, true))
    }

    /// Drops the handler because of `status`.
    pub(crate) fn end(mut self, status: &Status) {
        self.free();
        if let Some(ending) = self.ending.take() {
            ending.tell(&self.server, Err(status));
        }
    }

    /// Drops the handler and frees the call's place.
    fn free(&mut self) {
        if let Some(future) = self.handler.take() {
            runtime::discard(&self.server, future);
            self.server.admission.leave(&self.taken);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.free();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::service::{MethodDescriptor, ServiceDescriptor};
    use crate::wire::MessageBuf;

    /// A service whose methods answer, wait forever, and panic.
    struct Three;

    static DESCRIPTOR: ServiceDescriptor =
        ServiceDescriptor { name: "test.Three", methods: &[method("Echo"), method("Wait"), method("Panic")] };

    const fn method(name: &'static str) -> MethodDescriptor {
        MethodDescriptor { name, client_streaming: false, server_streaming: false }
    }

    impl Service for Three {
        fn descriptor(&self) -> &'static ServiceDescriptor {
            &DESCRIPTOR
        }

        fn call(&self, method: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
            match method.0 {
                0 => Box::pin(async move { Reply { result: Ok(MessageBuf::copy_from_slice(&message, 0)), context } }),
                1 => Box::pin(std::future::pending()),
                _ => panic!("as asked"),
            }
        }
    }

    fn start(server: &Arc<ServerInner>, name: &str) -> Result<Started, Status> {
        let method = server.resolve("Three", name)?;
        let context = CallContext::new(method.name("Three", name));
        let message = Bytes::from_static(b"hello");
        Ok(method.admit(message.len())?.start(context, message, &mut Context::from_waker(Waker::noop())))
    }

    #[test]
    fn a_call_needs_no_connection_and_frees_its_place_however_it_ends() {
        let mut server = ServerInner::new();
        server.registry.add(Arc::new(Three)).unwrap();
        server.admission.max_calls = 1;
        let server = Arc::new(server);
        let refused = |name| start(&server, name).err().map(|status| status.code());
        let Ok(Started::Ended(Ok(reply))) = start(&server, "Echo") else { panic!("the handler answers at once") };
        assert_eq!(&reply.result.unwrap().freeze()[..], b"hello");
        assert!(matches!(start(&server, "Panic"), Ok(Started::Ended(Err(status))) if status.code() == Code::EINTERNAL));
        assert_eq!(refused("Nothing"), Some(Code::ENOMETHOD));
        let Ok(Started::Running(mut waiting)) = start(&server, "Wait") else { panic!("the handler waits") };
        assert!(waiting.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!((refused("Echo"), server.stats().running), (Some(Code::ELIMIT), 1));
        drop(waiting);
        assert_eq!((refused("Echo"), server.stats().running), (None, 0));
        server.life.advance(ServerPhase::Draining);
        assert_eq!(refused("Echo"), Some(Code::ELOGOFF));
        let stats = server.stats();
        assert_eq!((stats.started, stats.limited, stats.too_late, stats.panicked), (4, 1, 1, 1));
    }
}
