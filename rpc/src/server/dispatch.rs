//! Serves a call, independent of the protocol that carries it.
//!
//! A protocol takes four steps:
//!
//! 1. [`ServerInner::resolve`] finds the method. Then the protocol reads the message.
//! 2. [`Method::in_time`] checks for overload. [`Method::admit`] checks the limits, and takes a place for the call.
//! 3. [`Admitted::start`] runs the interceptors, and polls the handler once.
//! 4. If the handler has to wait, [`Running`] is the rest of the call.
//!
//! Dropping the call at any step ends it and frees its place. [`Running::end`] also says why.

use std::error::Error;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::limits::{MethodLimit, Taken};
use super::notices::{Called, Hold, report_cause};
use super::observe::Observed;
use super::overload::{self, Booking};
use super::{ServerInner, ServerPhase, count};
use super::{runtime, traced};
use crate::call::{CallContext, Deadline, Inherited, MethodName, Reply};
use crate::service::{MethodId, ReplyFuture, Service, ServiceDescriptor};
use crate::{Code, Status};

const OVERLOADED: &str = "the server is overloaded, so send less, add servers or raise the call's timeout";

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
        Ok(Method { server: self, service, descriptor: service.descriptor(), id })
    }

    /// Whether the large attachments of this method stay at the client until its handler asks for them.
    pub(crate) fn is_on_demand(&self, service: &str, method: &str) -> bool {
        let found = runtime::guard(self, || self.registry.resolve(service, method)).and_then(|found| found);
        found.is_ok_and(|(service, id)| self.on_demand.contains(&(service.descriptor().name, id)))
    }

    /// Counts a handler that is dropped because it [cannot end in time](Booking::is_too_late).
    #[cold]
    pub(super) fn too_late(&self) -> Status {
        count(&self.counters.expired);
        Status::deadline_exceeded(format!("{OVERLOADED}: the handler could not have ended before the deadline"))
    }
}

/// A method that a call has found, for the next call with the same names.
pub(crate) struct KnownMethod {
    pub(super) service: Arc<dyn Service>,
    pub(super) id: MethodId,
    descriptor: &'static ServiceDescriptor,
}

impl KnownMethod {
    /// The name of a method that its service declares.
    #[inline(always)]
    pub(crate) fn name(&self) -> MethodName {
        MethodName::from_static(self.descriptor.name, self.descriptor.methods[self.id.0 as usize].name)
    }

    /// The method, even if the server is stopping by now.
    #[inline(always)]
    pub(crate) fn of<'a>(&'a self, server: &'a Arc<ServerInner>) -> Method<'a> {
        Method { server, service: &self.service, descriptor: self.descriptor, id: self.id }
    }
}

/// A method of a server.
#[derive(Clone, Copy)]
pub(crate) struct Method<'a> {
    server: &'a Arc<ServerInner>,
    service: &'a Arc<dyn Service>,
    id: MethodId,
    descriptor: &'static ServiceDescriptor,
}

impl<'a> Method<'a> {
    /// The method's name. Only for methods that the service does not declare, this copies the caller's names.
    #[inline(always)]
    pub(crate) fn name(&self, service: &str, method: &str) -> MethodName {
        let descriptor = self.descriptor;
        match descriptor.methods.get(self.id.0 as usize) {
            Some(method) => MethodName::from_static(descriptor.name, method.name),
            None => MethodName::new(service.to_owned(), method.to_owned()),
        }
    }

    /// Remembers the method, if its service declares it. Others may be found by code that answers differently next time.
    pub(crate) fn to_known(self) -> Option<KnownMethod> {
        self.descriptor.methods.get(self.id.0 as usize)?;
        Some(self.keep())
    }

    /// Remembers the method while its call's message arrives.
    pub(super) fn keep(self) -> KnownMethod {
        KnownMethod { service: self.service.clone(), descriptor: self.descriptor, id: self.id }
    }

    /// As [`ServerInner::is_on_demand`].
    #[inline]
    pub(crate) fn is_on_demand(&self) -> bool {
        let on_demand = &self.server.on_demand;
        !on_demand.is_empty() && on_demand.contains(&(self.descriptor.name, self.id))
    }

    /// Refuses a call that would wait for other handlers for too long. `read` is when its timeout began. `behind` gets how long
    /// the call has waited, and says how much work waits behind it in its connection.
    #[inline(always)]
    pub(crate) fn in_time(
        self,
        read: Instant,
        timeout: impl FnOnce() -> Option<Duration>,
        behind: impl FnOnce(Duration) -> Duration,
    ) -> Result<(), Status> {
        match overload::needs_check(read).then(timeout).flatten() {
            Some(timeout) if overload::may_be_late(read, timeout) => self.judge(read, timeout, behind),
            _ => Ok(()),
        }
    }

    #[cold]
    #[inline(never)]
    fn judge(self, read: Instant, timeout: Duration, behind: impl FnOnce(Duration) -> Duration) -> Result<(), Status> {
        let now = Instant::now();
        let admitted =
            self.server.handlers.executor().admit(self.called().key(), (read, timeout), behind(now - read), now);
        admitted.map_err(|backlog| self.overloaded(now - read, backlog, timeout))
    }

    /// Refuses a call whose handler has not started.
    #[cold]
    pub(super) fn overloaded(self, waited: Duration, backlog: Duration, timeout: Duration) -> Status {
        count(&self.server.counters.limited);
        let [waited, backlog, timeout] = [waited, backlog, timeout].map(|time| time.as_millis());
        let more = if backlog > 0 { format!(", and {backlog} ms of work are ahead of it") } else { String::new() };
        let text = format!("{OVERLOADED}: the call has waited for {waited} of its {timeout} ms{more}");
        self.server.refusal(Status::new(Code::ELIMIT, text))
    }

    /// Adds a call that has to wait to the backlog of this dispatcher. A handler on tokio has its booking there.
    pub(super) fn book(self, deadline: Deadline) -> Option<Booking> {
        let handlers = &self.server.handlers;
        if handlers.is_on_tokio() { None } else { handlers.executor().book(self.called().key(), deadline.instant()) }
    }

    #[inline(always)]
    pub(super) fn called(self) -> Called {
        Called { service: self.descriptor, method: self.id }
    }

    /// Takes a place for a call whose request has `bytes`. The error says which limit is reached.
    #[inline(always)]
    pub(crate) fn admit(self, bytes: usize) -> Result<Admitted<'a>, Status> {
        match self.server.admission.enter(self.descriptor.name, self.id, bytes) {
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
    #[inline(always)]
    fn finish(self, server: &ServerInner, result: &mut Result<Reply, Status>, handler_ran: bool) {
        if let (Ok(reply), Some(observed)) = (&mut *result, &self.observed) {
            observed.reply(server, reply);
        }
        match result {
            Ok(Reply { result: Err(status), .. }) | Err(status) => {
                status.set_after_handler(handler_ran);
                self.tell(server, Err(status));
            }
            Ok(_) => self.tell(server, Ok(())),
        }
    }

    /// Tells the log and the interceptors how the call has ended.
    #[inline(always)]
    fn tell(self, server: &ServerInner, result: Result<(), &Status>) {
        if let Some((status, cause)) = result.err().and_then(|status| Some((status, status.source()?))) {
            report_cause(server, self.called, status, cause);
        }
        if let (Some(latencies), Some(begun)) = (&server.latencies, self.begun) {
            latencies.record(self.called, begun.elapsed(), result.err().map(Status::code));
        }
        if let Some(observed) = self.observed {
            observed.end(server, result);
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
    /// `read` says since when the request has waited in its connection, and a call that has waited since then has a `booking`.
    pub(crate) fn start(
        self,
        mut context: CallContext,
        message: Bytes,
        read: Option<Instant>,
        booking: Option<Booking>,
        cx: &mut Context<'_>,
    ) -> Started {
        let (Method { server, service, id, .. }, mut ending) = (self.method, self.ending(read));
        if Observed::is_wanted(server, &**service) {
            let (observed, passed) = Observed::begin(server, service, &mut context);
            ending.observed = Some(observed);
            if let Err(status) = passed {
                drop(self);
                let mut result = Ok(Reply { result: Err(status), context });
                ending.finish(server, &mut result, false);
                return Started::Ended(result);
            }
        }
        let (inherited, mut ended) = (context.inherited(), None);
        let called = ending.called;
        let call = || {
            server.handlers.place(
                traced::call(&**service, id, context, message, server.info_spans),
                server,
                called,
                inherited,
            )
        };
        match self.run(&mut ended, (ending, booking), || inherited, call, cx) {
            Some(running) => Started::Running(running),
            None => Started::Ended(ended.expect("a call runs or has ended")),
        }
    }

    /// Returns true if nothing stands between a request and its handler: no interceptor, no span, no other thread.
    #[inline(always)]
    pub(crate) fn is_direct(&self) -> bool {
        let Method { server, service, .. } = self.method;
        !(Observed::is_wanted(server, &**service) || traced::is_on(server.info_spans) || server.handlers.is_on_tokio())
    }

    /// Starts such a call, whose request has only a message. Its context and its result are large, and this way neither is moved.
    #[inline(always)]
    pub(crate) fn start_direct(
        self,
        ended: &mut Option<Result<Reply, Status>>,
        (read, deadline): (Instant, Deadline),
        context: impl FnOnce() -> CallContext,
        message: Bytes,
        cx: &mut Context<'_>,
    ) -> Option<Running> {
        let (Method { service, id, .. }, ending) = (self.method, self.ending(Some(read)));
        self.run(
            ended,
            (ending, None),
            move || Inherited { deadline, ..Inherited::NONE },
            move || service.call(id, context(), message),
            cx,
        )
    }

    #[inline(always)]
    fn ending(&self, read: Option<Instant>) -> Ending {
        let begun = self.method.server.latencies.as_ref().map(|latencies| latencies.begin(read));
        Ending { called: self.method.called(), observed: None, begun }
    }

    /// Polls the handler that `call` makes, and leaves its result in `ended`.
    #[inline(always)]
    fn run(
        self,
        ended: &mut Option<Result<Reply, Status>>,
        (ending, booking): (Ending, Option<Booking>),
        inherited: impl Fn() -> Inherited,
        call: impl FnOnce() -> ReplyFuture,
        cx: &mut Context<'_>,
    ) -> Option<Running> {
        let (server, called) = (self.method.server, ending.called);
        count(&server.counters.started);
        let hold = Hold::begin();
        let mut handler = None;
        let polled = runtime::guard_handler(server, called, || {
            inherited().enter(|| {
                if let Poll::Ready(reply) = handler.insert(call()).as_mut().poll(cx) {
                    // It was `None`. An assignment would move the reply once more, around a call of the destructor.
                    std::mem::forget(ended.replace(Ok(reply)));
                }
            })
        });
        hold.end(server, called);
        if let Err(status) = polled {
            *ended = Some(Err(status));
        }
        let Some(result) = ended else {
            let (taken, inherited) = (self.taken.to_owned(), inherited());
            let mut booking = booking.or_else(|| self.method.book(inherited.deadline));
            booking.iter_mut().for_each(|booking| booking.polled(hold.elapsed(), false));
            // From now on `Running` has the place, and frees it.
            std::mem::forget(self);
            return Some(Running { server: server.clone(), handler, inherited, taken, booking, ending: Some(ending) });
        };
        if let Some(mut booking) = booking {
            booking.polled(hold.elapsed(), true);
        }
        if let Some(future) = handler {
            runtime::discard(server, future);
        }
        // Free the place before the caller learns of the end, so that its next call finds it.
        drop(self);
        ending.finish(server, result, true);
        None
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
    booking: Option<Booking>,
    /// `None` after the end.
    ending: Option<Ending>,
}

impl Running {
    /// When the caller stops waiting. The protocol has to end the call then.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.inherited.deadline.instant()
    }

    /// Polls the handler. An error means that there is no reply: the handler panicked, or could not have ended in time.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Reply, Status>> {
        let (Some(future), Some(ending)) = (&mut self.handler, &self.ending) else { return Poll::Pending };
        let mut result = if self.booking.as_ref().is_some_and(Booking::is_too_late) {
            Err(self.server.too_late())
        } else {
            let hold = Hold::begin();
            let polled = runtime::poll(&self.server, ending.called, future, self.inherited, cx);
            hold.end(&self.server, ending.called);
            self.booking.iter_mut().for_each(|booking| booking.polled(hold.elapsed(), polled.is_ready()));
            std::task::ready!(polled)
        };
        self.free();
        let Some(ending) = self.ending.take() else { return Poll::Pending };
        ending.finish(&self.server, &mut result, true);
        Poll::Ready(result)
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
            self.booking = None;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.free();
        if let Some(observed) = self.ending.take().and_then(|ending| ending.observed) {
            observed.end(&self.server, Err(&Status::cancelled("the server dropped the call")));
        }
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
        Ok(method.admit(message.len())?.start(context, message, None, None, &mut Context::from_waker(Waker::noop())))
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
