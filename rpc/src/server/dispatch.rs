//! Serves a call, independent of the protocol that carries it.
//!
//! Every protocol takes the same steps:
//!
//! 1. [`ServerInner::resolve`] finds the method. Then the protocol reads the message.
//! 2. [`admit`](LocalArc::admit) checks for overload and the limits, and takes a place for the call.
//! 3. [`Admitted::start`] runs the interceptors, and polls the handler once or hands it to the pool. [`Admitted::queue`] leaves
//!    that for later.
//! 4. If the call has not ended by then, a [`CallSlot`](super::slot::CallSlot) drives it.
//!
//! Two structs of each thread decide why a call waits or is refused. The transport's `TurnBudget` ends a long turn, and
//! `HandlerLoad` (`load.rs`) says which calls overload control must check.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::admission::decompress;
use super::admission::limits::Taken;
use super::admission::overload::{Booking, OVERLOADED};
use super::admission::queued::{Prepared, Preparing, QueueFull, Waiting};
use super::admission::unread::Unread;
use super::ending::{self, CallResult, Ending};
use super::execution::handlers::Site;
use super::execution::panics;
use super::execution::pooled::{Pooled, Progress};
use super::execution::stopwatch::Stopwatch;
use super::impatient::Impatient;
use super::interceptors::Observed;
use super::method_id::MethodRef;
use super::metrics::stats::count;
use super::running::{Running, poll_into};
use super::shared::ServerInner;
use super::traced;
use super::traced::Input;
use crate::call::shutdown::ServerPhase;
use crate::call::{CallContext, Deadline, Inherited, MethodName, Reply};
use crate::codec::CompressType;
use crate::load::with_load;
use crate::moves::{drop_rare, fill};
use crate::service::{ReplyFuture, RequestLayout, Service};
use crate::shard::{LocalArc, Shard};
use crate::wire::StreamKind;
use crate::{Code, Status};

/// A method of a server.
#[derive(Clone)]
pub(super) struct Method {
    pub(super) service: Arc<dyn Service>,
    pub(super) called: MethodRef,
    /// Where its protocol polls it, unless it belongs on the pool.
    pub(super) in_place: Site,
    pub(super) layout: Option<&'static RequestLayout>,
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

    /// Finds the method of a new call in brpc's protocol.
    pub(super) fn resolve(&self, service: &str, method: &str) -> Result<Method, Status> {
        if service == StreamKind::SERVICE
            && let Some(kind) = self.declared_kind(method)
        {
            return Err(Status::new(Code::ENOSERVICE, kind.to_answer()));
        }
        let found = self.find(service, method).map_err(|status| self.refusal(status))?;
        Ok(Method { in_place: self.handlers.host().map_or(Site::Dispatcher, |_| Site::Host), ..found })
    }

    /// The kind of the method at `path`, which is `Service/Method`. For an undeclared one, a fallback may pass the question on.
    #[cold]
    fn declared_kind(&self, path: &str) -> Option<StreamKind> {
        let (service, method) = path.split_once('/')?;
        self.find(service, method).ok()?.called.kind()
    }

    pub(super) fn find(&self, service: &str, method: &str) -> Result<Method, Status> {
        // A service may look up methods with its own code, which may panic.
        let (service, method) = panics::guard(self, || self.registry.resolve(service, method))??;
        let called = self.methods.called(service.descriptor(), method);
        let layout = service.request_layout(method);
        let service = if self.is_on_demand(called) { Arc::new(Impatient(service.clone())) } else { service.clone() };
        Ok(Method { service, called, in_place: Site::Dispatcher, layout })
    }

    /// Where the next call of a method runs.
    pub(super) fn site(&self, method: &Method) -> Site {
        if self.handlers.is_pooled(method.called) { Site::Pool } else { method.in_place }
    }

    /// Returns true if the large attachments of this method stay at the client until its handler asks for them.
    #[inline]
    pub(super) fn is_on_demand(&self, called: MethodRef) -> bool {
        !self.on_demand.is_empty() && self.on_demand.contains(&(called.service.name, called.method))
    }

    /// Takes a place for a call. Returns `None` if there is none, and the call may wait for one.
    #[inline(never)]
    fn enter(&self, called: MethodRef, bytes: usize) -> Result<Option<Taken>, Status> {
        let may_wait = match self.admission.enter(called.service.name, called.method, bytes) {
            Ok(taken) => return Ok(Some(taken)),
            Err(_) if self.handlers.is_concurrent() => {
                self.admission.may_wait(called.service.name, called.method, bytes)
            }
            Err(exceeded) => Err(exceeded),
        };
        may_wait.map(|()| None).map_err(|exceeded| self.refused(self.admission.refusal(exceeded)))
    }

    #[cold]
    fn check_overload(
        &self,
        method: &Method,
        read: Instant,
        deadline: Deadline,
        behind: impl FnOnce(Duration) -> Duration,
    ) -> Result<(), Status> {
        let Some(timeout) = deadline.remaining(read) else { return Ok(()) };
        if !with_load(|load| load.may_be_late(read, timeout)) {
            return Ok(());
        }

        let now = Instant::now();
        let executor = self.handlers.executor(self.site(method), method.called);
        let admitted = executor.admit(method.called.key(), (read, timeout), behind(now - read), now);
        admitted.map_err(|backlog| self.overloaded(now - read, backlog, timeout))
    }

    fn overloaded(&self, waited: Duration, backlog: Duration, timeout: Duration) -> Status {
        let [waited, backlog, timeout] = [waited, backlog, timeout].map(|time| time.as_millis());
        let more = if backlog > 0 { format!(", and {backlog} ms of work are ahead of it") } else { String::new() };
        let text = format!("{OVERLOADED}: the call has waited for {waited} of its {timeout} ms{more}");
        self.refused(Status::new(Code::ELIMIT, text))
    }
}

impl LocalArc<ServerInner> {
    /// Admits a call of any protocol, or says why not: the server is overloaded, or a limit is reached.
    ///
    /// `read` is when the call's timeout began, and `bytes` the size of its request. `behind` gets how long the call has waited,
    /// and says how much work waits behind it in its connection.
    #[inline(always)]
    pub(super) fn admit<'a>(
        &'a self,
        method: &'a Method,
        read: Instant,
        deadline: Deadline,
        bytes: usize,
        behind: impl FnOnce(Duration) -> Duration,
    ) -> Result<Admitted<'a>, Status> {
        if with_load(|load| load.needs_check(read)) {
            self.check_overload(method, read, deadline, behind)?;
        }
        let taken = match self.admission.enter_at_once(bytes) {
            Some(taken) => Some(taken),
            None => self.enter(method.called, bytes)?,
        };
        Ok(Admitted { server: self, method, taken, read })
    }
}

/// A call that has not ended. It must go into a [`CallSlot`](super::slot::CallSlot).
#[must_use]
#[expect(
    clippy::large_enum_variant,
    reason = "most calls that wait are in place, and a box would cost each an allocation"
)]
pub(super) enum Call {
    Queued(Box<Queued>),
    InPlace(Running, Ending),
    Pooled(Pooled),
}

impl Call {
    pub(super) fn server(&self) -> &LocalArc<ServerInner> {
        match self {
            Self::Queued(call) => &call.server,
            Self::InPlace(call, _) => &call.server,
            Self::Pooled(call) => &call.server,
        }
    }

    #[inline]
    pub(super) fn deadline(&self) -> Deadline {
        match self {
            Self::Queued(call) => call.context.deadline(),
            Self::InPlace(call, _) => call.inherited.deadline,
            Self::Pooled(call) => call.deadline,
        }
    }
}

/// A call that the server has accepted. Dropping it frees its place.
pub(super) struct Admitted<'a> {
    server: &'a LocalArc<ServerInner>,
    method: &'a Method,
    /// `None` if the call must wait for a place.
    taken: Option<Taken>,
    read: Instant,
}

impl Admitted<'_> {
    /// Returns true if the call may [start](Self::start). Otherwise it must be [queued](Self::queue).
    #[inline]
    pub(super) fn has_place(&self) -> bool {
        self.taken.is_some()
    }

    /// Gives the place back, because the size of the request is not known yet. The call must then be [queued](Self::queue).
    #[cold]
    pub(super) fn postpone(&mut self) {
        self.free();
    }

    /// Leaves the start to a slot. Only a server with workers takes a message that is still compressed.
    #[inline(never)]
    pub(super) fn queue(
        &mut self,
        context: CallContext,
        message: Bytes,
        how: CompressType,
    ) -> (Call, Option<QueueFull>) {
        let (server, method) = (self.server.clone(), self.method.clone());
        let is_packed = how != CompressType::None;
        // A compressed message takes its place again when its size is known.
        let (preparation, full) = match self.taken.take_if(|_| !is_packed) {
            Some(taken) => (Preparation::Done(Place(server.clone(), Some((taken, message)))), None),
            None => {
                let (waiting, full) = Waiting::new(server.shared().clone(), message, context.held_len());
                let preparing = waiting.prepare(method.called, method.layout, how, decompress::explanation(&context));
                (Preparation::UnderWay(Box::pin(preparing)), full)
            }
        };
        let queued = Queued { server, method, context, read: self.read, is_packed, booking: None, preparation };
        (Call::Queued(Box::new(queued)), full)
    }

    /// Runs the interceptors, and the handler until it ends or has to wait. In the first case `ended` gets the result. The handler
    /// of a slow method goes to the pool, which pauses it while the client has too much `unread`.
    #[inline(always)]
    pub(super) fn start(
        &mut self,
        input: &mut Input,
        unread: Option<&Arc<Unread>>,
        ended: &mut Option<CallResult>,
        cx: &mut Context<'_>,
    ) -> Option<Call> {
        let is_pooled = self.server.handlers.is_pooled(self.method.called);
        self.start_on::<false>(is_pooled, &mut None, input, unread, ended, cx)
    }

    /// Only a call that has waited for its start has a `booking` yet.
    ///
    /// `HAS_WAITED` gives each of the two callers its own instance. The compiler inlines the closure of `catch_unwind` only if that has one
    /// call site, and a call of it would cost 50 instructions.
    #[inline(always)]
    fn start_on<const HAS_WAITED: bool>(
        &mut self,
        is_pooled: bool,
        booking: &mut Option<Booking>,
        input: &mut Input,
        unread: Option<&Arc<Unread>>,
        ended: &mut Option<CallResult>,
        cx: &mut Context<'_>,
    ) -> Option<Call> {
        let (server, method): (&ServerInner, _) = (self.server, self.method);
        let service = &*method.service;
        let mut ending = Ending { called: method.called, observed: None, begun: None, deadline: Deadline::NEVER };
        let is_observed = Observed::is_wanted(server, service);
        if (is_observed || server.latencies.is_some()) && !self.observe(is_observed, &mut ending, input, ended) {
            return None;
        }
        server.started.add(Shard::of_this_thread(), 1);
        if is_pooled {
            return self.start_on_pool(input.take()?, ending, booking.take(), unread, ended);
        }
        let inherited = input.as_ref()?.0.inherited();
        let mut handler = None;
        let call = || {
            fill(&mut handler, traced::call(service, method.called.method, input, server.info_spans));
            poll_into(&mut handler, ended, cx);
        };
        let stopwatch = Stopwatch::start(server);
        if let Err(status) = panics::guard_handler(server, &method.called, true, || inherited.around(call)) {
            // A panic in the destructor leaves the reply as it is.
            ended.get_or_insert(Err(status));
        }
        let time = stopwatch.stop(server, method.called, method.in_place);
        let Some(result) = ended else {
            return Some(Call::InPlace(self.go_on(handler, &inherited, booking.take(), time), ending));
        };
        if let Some(mut booking) = booking.take() {
            booking.polled(time, true);
        }
        if let Some(handler) = handler {
            panics::discard(server, handler);
        }
        // Free the place before the caller learns of the end, so that its next call finds it.
        self.free();
        ending.finish(server, result, true);
        ending::compress(server, method.called, method.in_place, result);
        drop_rare(ending.observed);
        None
    }

    /// Shows a new call to the metrics, and to the interceptors if it `is_observed`. Returns false if one of those has ended it.
    #[inline(never)]
    fn observe(
        &mut self,
        is_observed: bool,
        ending: &mut Ending,
        input: &mut Input,
        ended: &mut Option<CallResult>,
    ) -> bool {
        let server: &ServerInner = self.server;
        ending.begun =
            Some(server.latencies.as_ref().map_or_else(Instant::now, |latencies| latencies.begin(self.read)));
        let Some((context, _)) = input else { return true };
        ending.deadline = context.deadline();
        // A relay declares no method, so only its caller says whether there is a stream.
        if ending.called.declared().map_or_else(|| context.stream().is_some(), |method| method.server_streaming) {
            ending.time_first_message(self.server, context);
        }
        if !is_observed {
            return true;
        }

        let Err(status) = Observed::begin(&mut ending.observed, server, &self.method.service, context) else {
            return true;
        };
        self.free();
        if let Some((context, _)) = input.take() {
            ending.finish(server, ended.insert(Ok(Reply { result: Err(status), context })), false);
        }
        false
    }

    /// Keeps a handler that has to wait after its first poll, which has taken `time`.
    #[inline(never)]
    fn go_on(
        &mut self,
        handler: Option<ReplyFuture>,
        &inherited: &Inherited,
        booking: Option<Booking>,
        time: Duration,
    ) -> Running {
        let Self { server, method: &Method { called, in_place, .. }, read, .. } = *self;
        let book = || server.handlers.executor(in_place, called).book(called.key(), read, inherited.deadline.instant());
        let mut booking = booking.or_else(book);
        booking.iter_mut().for_each(|booking| booking.polled(time, false));
        let taken = self.taken.take();
        let mut running =
            Running { server: server.clone(), called, site: in_place, handler, inherited, taken, booking };
        running.note_awaiting();
        running
    }

    #[inline(always)]
    fn free(&mut self) {
        if let Some(taken) = &self.taken {
            self.server.admission.leave(taken);
        }
        self.taken = None;
    }

    #[cold]
    #[inline(never)]
    fn abandon(&mut self) {
        self.free();
    }

    #[inline(never)]
    fn start_on_pool(
        &mut self,
        (context, message): (CallContext, Bytes),
        ending: Ending,
        booking: Option<Booking>,
        unread: Option<&Arc<Unread>>,
        ended: &mut Option<CallResult>,
    ) -> Option<Call> {
        let Self { server, method: &Method { called, in_place, .. }, read, .. } = *self;
        let service = self.method.service.clone();
        let info_spans = server.info_spans;
        let inherited = context.inherited();
        let call = move || traced::call(&*service, called.method, &mut Some((context, message)), info_spans);
        let mut handler: Option<ReplyFuture> = None;
        if server.handlers.workers().is_some() {
            // A service may do its work before it returns the future.
            handler = Some(Box::pin(async move { call().await }));
        } else {
            let stopwatch = Stopwatch::start(server);
            let called_service = panics::guard_handler(server, &called, true, || handler = Some(inherited.enter(call)));
            stopwatch.stop(server, called, in_place);
            if let Err(status) = called_service {
                self.free();
                ending.finish(server, ended.insert(Err(status)), true);
                return None;
            }
        }
        let taken = self.taken.take();
        let running = Running { server: server.clone(), called, site: in_place, handler, inherited, taken, booking };
        let progress = Progress { ending: Some(ending), has_started: server.handlers.workers().is_none() };
        Some(Call::Pooled(Pooled::spawn(running, progress, unread, read)))
    }
}

impl Drop for Admitted<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        if self.taken.is_some() {
            self.abandon();
        }
    }
}

/// A call that waits for its start: for a place, for its message, or for its protocol's turn.
pub(super) struct Queued {
    server: LocalArc<ServerInner>,
    method: Method,
    context: CallContext,
    read: Instant,
    /// A message that was too large to decompress in place is not parsed there either.
    is_packed: bool,
    booking: Option<Booking>,
    preparation: Preparation,
}

enum Preparation {
    UnderWay(Preparing),
    Done(Place),
    Failed(Status),
}

/// Frees the place unless it was taken out.
struct Place(LocalArc<ServerInner>, Option<Prepared>);

impl Drop for Place {
    fn drop(&mut self) {
        if let Some((taken, _)) = &self.1 {
            self.0.admission.leave(taken);
        }
    }
}

impl Queued {
    /// Adds the call to the backlog of the threads that it waits for.
    pub(super) fn book(&mut self) {
        if self.booking.is_none() {
            let executor = self.server.handlers.executor(self.server.site(&self.method), self.method.called);
            let deadline = self.context.deadline().instant();
            self.booking = executor.book(self.method.called.key(), self.read, deadline);
        }
    }

    /// Goes on with the wait for a place. Even a call that may not start must do that, because others wait behind it.
    pub(super) fn prepare(&mut self, cx: &mut Context<'_>) {
        let Preparation::UnderWay(preparing) = &mut self.preparation else { return };
        self.preparation = match preparing.as_mut().poll(cx) {
            Poll::Pending => return,
            Poll::Ready(Ok(prepared)) => Preparation::Done(Place(self.server.clone(), Some(prepared))),
            Poll::Ready(Err(status)) => Preparation::Failed(status),
        };
    }

    /// As [`Admitted::start`]. Returns the call as it is if it still has to wait.
    pub(super) fn start(
        mut self: Box<Self>,
        unread: Option<&Arc<Unread>>,
        ended: &mut Option<CallResult>,
        cx: &mut Context<'_>,
    ) -> Option<Call> {
        self.prepare(cx);
        let (taken, message) = match &mut self.preparation {
            Preparation::UnderWay(_) => return Some(Call::Queued(self)),
            Preparation::Done(place) => place.1.take()?,
            Preparation::Failed(status) => {
                *ended = Some(Err(status.clone()));
                return None;
            }
        };
        let Self { server, method, context, read, is_packed, mut booking, .. } = *self;
        let mut call = Admitted { server: &server, method: &method, taken: Some(taken), read };
        if let Some(late) = booking.as_ref().filter(|booking| booking.is_too_late()) {
            *ended = Some(Err(server.overloaded(read.elapsed(), Duration::ZERO, late.timeout())));
            return None;
        }
        let is_pooled = is_packed || server.handlers.is_pooled(method.called);
        call.start_on::<true>(is_pooled, &mut booking, &mut Some((context, message)), unread, ended, cx)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::server::slot::CallSlot;
    use crate::service::{MethodDescriptor, MethodId, ServiceDescriptor};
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

    fn start(server: &LocalArc<ServerInner>, name: &str) -> Result<(Option<CallResult>, Option<Call>), Status> {
        let method = server.resolve("Three", name)?;
        let context = CallContext::new(method.name((b"Three", name.as_bytes())));
        let message = Bytes::from_static(b"hello");
        let mut call = server.admit(&method, Instant::now(), Deadline::NEVER, message.len(), |_| Duration::ZERO)?;
        let mut ended = None;
        let running =
            call.start(&mut Some((context, message)), None, &mut ended, &mut Context::from_waker(Waker::noop()));
        Ok((ended, running))
    }

    #[test]
    fn a_call_needs_no_connection_and_frees_its_place_however_it_ends() {
        let mut server = ServerInner::new();
        server.registry.add(Arc::new(Three)).unwrap();
        server.admission.max_calls = 1;
        let server = LocalArc::new(Arc::new(server));
        let refused = |name| start(&server, name).err().map(|status| status.code());
        let Ok((Some(Ok(reply)), None)) = start(&server, "Echo") else { panic!("the handler answers at once") };
        assert_eq!(&reply.result.unwrap().freeze()[..], b"hello");
        assert!(matches!(start(&server, "Panic"), Ok((Some(Err(status)), None)) if status.code() == Code::EINTERNAL));
        assert_eq!(refused("Nothing"), Some(Code::ENOMETHOD));
        let Ok((None, Some(call))) = start(&server, "Wait") else { panic!("the handler waits") };
        let mut waiting = CallSlot::default();
        waiting.put(call);
        let mut ended = None;
        waiting.advance(None, &mut ended, &mut Context::from_waker(Waker::noop()));
        assert!(ended.is_none());
        assert_eq!((refused("Echo"), server.stats().running), (Some(Code::ELIMIT), 1));
        drop(waiting);
        assert_eq!((refused("Echo"), server.stats().running), (None, 0));
        server.life.advance(ServerPhase::Draining);
        assert_eq!(server.check_running().unwrap_err().code(), Code::ELOGOFF);
        let stats = server.stats();
        assert_eq!((stats.started, stats.limited, stats.too_late, stats.panicked), (4, 1, 1, 1));
    }
}
