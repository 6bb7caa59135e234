//! Serves a call, independent of the protocol that carries it.
//!
//! Every protocol takes the same steps:
//!
//! 1. [`ServerInner::resolve`] finds the method. Then the protocol reads the message.
//! 2. [`ServerInner::admit`] checks for overload and the limits, and takes a place for the call.
//! 3. [`Admitted::start`] runs the interceptors, and polls the handler once.
//! 4. If the handler has to wait, a [`CallSlot`](super::running::CallSlot) holds it until the call ends.

use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::called::Called;
use super::hold::Hold;
use super::limits::Taken;
use super::observe::Observed;
use super::overload::{self, Booking, OVERLOADED};
use super::running::{CallResult, Ending, Running, poll_into};
use super::shared::ServerInner;
use super::stats::count;
use super::{on_tokio, runtime, traced};
use crate::call::shutdown::ServerPhase;
use crate::call::{CallContext, Deadline, MethodName, Reply};
use crate::service::Service;
use crate::{Code, Status};

/// A method of a server.
#[derive(Clone)]
pub(super) struct Method {
    pub(super) service: Arc<dyn Service>,
    pub(super) called: Called,
}

impl Method {
    /// The method's name. Only for methods that the service does not declare, this copies the caller's `names`.
    #[inline]
    pub(super) fn name(&self, (service, method): (&[u8], &[u8])) -> MethodName {
        let text = |name| String::from_utf8_lossy(name).into_owned();
        match self.called.declared() {
            Some(method) => MethodName::from_static(self.called.service.name, method.name),
            None => MethodName::new(text(service), text(method)),
        }
    }
}

impl ServerInner {
    /// Refuses a new call if the server is stopping.
    #[inline]
    pub(super) fn check_running(&self) -> Result<(), Status> {
        if self.life.phase() == ServerPhase::Running { Ok(()) } else { Err(self.stopping()) }
    }

    #[cold]
    fn stopping(&self) -> Status {
        count(&self.counters.too_late);
        self.refusal(Status::new(Code::ELOGOFF, "the server is stopping"))
    }

    /// Finds the method of a new call. Refuses the call if the server is stopping.
    pub(super) fn resolve(&self, service: &str, method: &str) -> Result<Method, Status> {
        self.check_running()?;
        self.find(service, method).map_err(|status| self.refusal(status))
    }

    pub(super) fn find(&self, service: &str, method: &str) -> Result<Method, Status> {
        // A service may look up methods with its own code, which may panic.
        let (service, method) = runtime::guard(self, || self.registry.resolve(service, method))??;
        let descriptor = service.descriptor();
        let latency_index = self.latencies.as_ref().map_or(0, |latencies| latencies.index(descriptor.name, method));
        Ok(Method { service: service.clone(), called: Called { service: descriptor, method, latency_index } })
    }

    /// Returns true if the large attachments of this method stay at the client until its handler asks for them.
    #[inline]
    pub(super) fn is_on_demand(&self, called: Called) -> bool {
        !self.on_demand.is_empty() && self.on_demand.contains(&(called.service.name, called.method))
    }

    /// Admits a call of any protocol, or says why not: the server is overloaded, or a limit is reached.
    ///
    /// `read` is when the call's timeout began, and `bytes` the size of its request. `behind` gets how long the call has waited,
    /// and says how much work waits behind it in its connection.
    #[inline(always)]
    pub(super) fn admit<'a>(
        self: &'a Arc<Self>,
        method: &'a Method,
        read: Instant,
        deadline: Deadline,
        bytes: usize,
        behind: impl FnOnce(Duration) -> Duration,
    ) -> Result<Admitted<'a>, Status> {
        if overload::needs_check(read) {
            self.check_overload(method.called, read, deadline, behind)?;
        }
        match self.admission.enter(method.called.service.name, method.called.method, bytes) {
            Ok(taken) => Ok(Admitted { server: self, method, taken, read, booking: None }),
            Err(status) => Err(self.refused(status)),
        }
    }

    #[cold]
    fn check_overload(
        &self,
        called: Called,
        read: Instant,
        deadline: Deadline,
        behind: impl FnOnce(Duration) -> Duration,
    ) -> Result<(), Status> {
        let Some(timeout) = deadline.remaining(read).filter(|timeout| overload::may_be_late(read, *timeout)) else {
            return Ok(());
        };
        let now = Instant::now();
        let admitted = self.handlers.executor().admit(called.key(), (read, timeout), behind(now - read), now);
        admitted.map_err(|backlog| self.overloaded(now - read, backlog, timeout))
    }

    fn overloaded(&self, waited: Duration, backlog: Duration, timeout: Duration) -> Status {
        let [waited, backlog, timeout] = [waited, backlog, timeout].map(|time| time.as_millis());
        let more = if backlog > 0 { format!(", and {backlog} ms of work are ahead of it") } else { String::new() };
        let text = format!("{OVERLOADED}: the call has waited for {waited} of its {timeout} ms{more}");
        self.refused(Status::new(Code::ELIMIT, text))
    }

    #[cold]
    pub(super) fn refused(&self, status: Status) -> Status {
        count(&self.counters.limited);
        self.refusal(status)
    }
}

/// A call that has a place among those that run. Dropping it frees the place.
pub(super) struct Admitted<'a> {
    server: &'a Arc<ServerInner>,
    method: &'a Method,
    taken: Taken,
    read: Instant,
    /// Only a call that has waited for its start has one yet. The box keeps the others small.
    booking: Option<Box<Booking>>,
}

impl Admitted<'_> {
    /// Adds a call that has to wait for its start to the backlog.
    pub(super) fn queue(&mut self, deadline: Deadline) {
        if self.booking.is_none() {
            self.booking = self.book(deadline).map(Box::new);
        }
    }

    /// A handler on tokio has its booking there.
    #[inline]
    fn book(&self, deadline: Deadline) -> Option<Booking> {
        let (handlers, method) = (&self.server.handlers, self.method.called.key());
        let deadline = deadline.instant().filter(|_| handlers.on_tokio().is_none())?;
        handlers.executor().book(method, self.read, Some(deadline))
    }

    /// Runs the interceptors, and the handler until it ends or has to wait. In the first case `ended` gets the result.
    #[inline]
    pub(super) fn start(
        mut self,
        context: CallContext,
        message: Bytes,
        ended: &mut Option<CallResult>,
        cx: &mut Context<'_>,
    ) -> Option<Running> {
        let Self { server, method: &Method { ref service, called }, read, .. } = self;
        if let Some(late) = self.booking.as_ref().filter(|booking| booking.is_too_late()) {
            *ended = Some(Err(server.overloaded(read.elapsed(), Duration::ZERO, late.timeout())));
            return None;
        }
        let begun = server.latencies.as_ref().map(|latencies| latencies.begin(read));
        // The closure below only borrows the request. Owning it would cost several moves.
        let (mut ending, mut request) = (Ending { called, observed: None, begun }, Some((context, message)));
        let (context, _) = request.as_mut()?;
        if Observed::is_wanted(server, &**service) {
            ending.begun.get_or_insert_with(Instant::now);
            let (observed, passed) = Observed::begin(server, service, context);
            ending.observed = Some(observed);
            if let Err(status) = passed {
                drop(self);
                ending.finish(server, ended.insert(Ok(Reply { result: Err(status), context: request?.0 })), false);
                return None;
            }
        }
        count(&server.counters.started);
        let (inherited, mut handler, hold) = (context.inherited(), None, Hold::begin());
        let call = || {
            let Some((context, message)) = request.take() else { return };
            let mut future = traced::call(&**service, called.method, context, message, server.info_spans);
            if let Some(runtime) = server.handlers.on_tokio() {
                future = on_tokio::spawn(runtime, future, server.clone(), called, inherited, read);
            }
            poll_into(handler.insert(future), ended, cx);
        };
        if let Err(status) = runtime::guard_handler(server, called, || inherited.enter(call)) {
            *ended = Some(Err(status));
        }
        let time = hold.end(server, called);
        let Some(result) = ended else {
            let mut booking = self.booking.take().map(|booking| *booking).or_else(|| self.book(inherited.deadline));
            booking.iter_mut().for_each(|booking| booking.polled(time, false));
            let (server, taken) = (server.clone(), std::mem::take(&mut self.taken));
            // From now on `Running` has the place.
            std::mem::forget(self);
            return Some(Running { server, handler, inherited, taken, booking, ending });
        };
        self.booking.iter_mut().for_each(|booking| booking.polled(time, true));
        if let Some(handler) = handler {
            runtime::discard(server, handler);
        }
        // Free the place before the caller learns of the end, so that its next call finds it.
        drop(self);
        ending.finish(server, result, true);
        None
    }
}

impl Drop for Admitted<'_> {
    #[inline]
    fn drop(&mut self) {
        self.server.admission.leave(&self.taken);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::server::running::CallSlot;
    use crate::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor};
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

    fn start(server: &Arc<ServerInner>, name: &str) -> Result<(Option<CallResult>, Option<Running>), Status> {
        let method = server.resolve("Three", name)?;
        let context = CallContext::new(method.name((b"Three", name.as_bytes())));
        let message = Bytes::from_static(b"hello");
        let call = server.admit(&method, Instant::now(), Deadline::NEVER, message.len(), |_| Duration::ZERO)?;
        let mut ended = None;
        let running = call.start(context, message, &mut ended, &mut Context::from_waker(Waker::noop()));
        Ok((ended, running))
    }

    #[test]
    fn a_call_needs_no_connection_and_frees_its_place_however_it_ends() {
        let mut server = ServerInner::new();
        server.registry.add(Arc::new(Three)).unwrap();
        server.admission.max_calls = 1;
        let server = Arc::new(server);
        let refused = |name| start(&server, name).err().map(|status| status.code());
        let Ok((Some(Ok(reply)), None)) = start(&server, "Echo") else { panic!("the handler answers at once") };
        assert_eq!(&reply.result.unwrap().freeze()[..], b"hello");
        assert!(matches!(start(&server, "Panic"), Ok((Some(Err(status)), None)) if status.code() == Code::EINTERNAL));
        assert_eq!(refused("Nothing"), Some(Code::ENOMETHOD));
        let Ok((None, Some(call))) = start(&server, "Wait") else { panic!("the handler waits") };
        let mut waiting = CallSlot::default();
        waiting.put(call);
        let mut ended = None;
        waiting.poll_handler(&mut ended, &mut Context::from_waker(Waker::noop()));
        assert!(ended.is_none());
        assert_eq!((refused("Echo"), server.stats().running), (Some(Code::ELIMIT), 1));
        drop(waiting);
        assert_eq!((refused("Echo"), server.stats().running), (None, 0));
        server.life.advance(ServerPhase::Draining);
        assert_eq!(refused("Echo"), Some(Code::ELOGOFF));
        let stats = server.stats();
        assert_eq!((stats.started, stats.limited, stats.too_late, stats.panicked), (4, 1, 1, 1));
    }
}
