//! Lets a service run only within a term.

use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use ucrpc_rpc::__private::interrupt_on;
use ucrpc_rpc::call::{MethodName, Reply};
use ucrpc_rpc::service::{MethodId, ReplyFuture, RequestLayout, ServiceDescriptor};
use ucrpc_rpc::{CallContext, Code, Origin, ServerInterceptor, Service, Status};
use ucrpc_transport::__private::Mutex;

use super::term::{Permit, Phase, Term};

/// The [token](crate::Leadership::token) of the term that has admitted a call. The handler of a [guarded](crate::Election::guard)
/// service gets it with `cx.extensions().get::<FencingToken>()`, and passes it to its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken(pub u64);

/// Admits calls to the term of the latest campaign.
#[derive(Default)]
pub(super) struct Gate(Mutex<Option<Arc<Term>>>);

impl Gate {
    pub(super) fn term(&self) -> Option<Arc<Term>> {
        self.0.lock().clone()
    }

    pub(super) fn replace(&self, term: Arc<Term>) -> Option<Arc<Term>> {
        self.0.lock().replace(term)
    }

    fn admit(&self, context: &mut CallContext) -> Result<Admission, Status> {
        let admitted = self.term().map_or(Err(Phase::Standby), Term::admit);
        let permit = admitted.map_err(|phase| refusal(phase, context))?;
        context.extensions_mut().insert(FencingToken(permit.token));

        // `Running` sees the term end only between polls, and a handler that blocks is a single poll.
        let admission = Admission { permit, is_suspended: Arc::default() };
        let (term, is_suspended) = (admission.permit.term.clone(), admission.is_suspended.clone());
        interrupt_on(context, move |is_stream| {
            let (term, is_suspended) = (term.clone(), is_suspended.clone());
            Box::pin(async move {
                term.interrupts(limit(is_stream)).await;
                // Whoever waits here is woken by the end of the call.
                poll_fn(|_| if *is_suspended.lock() { Poll::Pending } else { Poll::Ready(()) }).await;
                term_ended()
            })
        });
        Ok(admission)
    }
}

struct Admission {
    permit: Permit,
    /// The handler is between two polls. The term's end then wakes [`Running`], which drops it before its call fails.
    is_suspended: Arc<Mutex<bool>>,
}

/// Carries an admission from the interceptor to the service.
struct Admitted(Mutex<Option<Admission>>);

/// Only an interceptor's error tells the caller that no handler has run.
impl ServerInterceptor for Gate {
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        let admission = self.admit(context)?;
        context.extensions_mut().insert(Admitted(Mutex::new(Some(admission))));
        Ok(())
    }
}

fn refusal(phase: Phase, context: &CallContext) -> Status {
    let text = match phase {
        Phase::Elected => "this server is elected, and has not called `Leadership::serve` yet",
        _ => "this server is not the leader; a channel to etcd://HOSTS/PREFIX?leader follows the election",
    };

    // After a local `ELOGOFF`, brpc's own client would never use the connection again, even when this server leads. With another
    // origin, it gets `EAGAIN`.
    let origin = if context.protocol() == "brpc" { Origin::Server } else { Origin::Local };
    Status::new(Code::ELOGOFF, text).with_origin(origin)
}

/// The phase that interrupts a call. A stream may be endless, so a resignation does not wait for it.
fn limit(is_stream: bool) -> Phase {
    if is_stream { Phase::Draining } else { Phase::Ended }
}

fn term_ended() -> Status {
    Status::unavailable("the leader's term ended before the call did")
}

fn interrupted(context: CallContext) -> Reply {
    Reply { result: Err(term_ended()), context }
}

pub(super) struct Guarded<S> {
    service: S,
    gate: Arc<Gate>,
    interceptors: Vec<Arc<dyn ServerInterceptor>>,
}

impl<S: Service> Guarded<S> {
    pub(super) fn new(service: S, gate: Arc<Gate>) -> Self {
        let mut interceptors = service.interceptors().to_vec();
        interceptors.push(gate.clone());
        Self { service, gate, interceptors }
    }

    fn is_stream(&self, method: MethodId, context: &CallContext) -> bool {
        match self.descriptor().methods.get(method.0 as usize) {
            Some(declared) => declared.client_streaming || declared.server_streaming,
            None => context.stream().is_some(),
        }
    }
}

impl<S: Service> Service for Guarded<S> {
    fn call(&self, method: MethodId, mut context: CallContext, message: Bytes) -> ReplyFuture {
        // There is no permit yet if a wrapper around this service hides its interceptors.
        let admission = context.extensions().get::<Admitted>().and_then(|admitted| admitted.0.lock().take());
        let Admission { permit, is_suspended } = match admission.map_or_else(|| self.gate.admit(&mut context), Ok) {
            Ok(admission) => admission,
            Err(status) => return Box::pin(ready(Reply { result: Err(status), context })),
        };

        // The call may have waited for a worker since it was admitted.
        let limit = limit(self.is_stream(method, &context));
        if permit.term.phase() >= limit {
            return Box::pin(ready(interrupted(context)));
        }

        let name = context.method().clone();
        let handler = self.service.call(method, context, message);
        Box::pin(Running { handler, permit, is_suspended }.run(limit, name))
    }

    fn descriptor(&self) -> &'static ServiceDescriptor {
        self.service.descriptor()
    }

    fn method(&self, name: &str) -> Option<MethodId> {
        self.service.method(name)
    }

    fn file_descriptor_set(&self) -> Option<&'static [u8]> {
        self.service.file_descriptor_set()
    }

    fn request_layout(&self, method: MethodId) -> Option<&'static RequestLayout> {
        self.service.request_layout(method)
    }

    fn interceptors(&self) -> &[Arc<dyn ServerInterceptor>] {
        &self.interceptors
    }
}

/// The handler is dropped before the permit, so a resignation also waits for its destructors.
struct Running {
    handler: ReplyFuture,
    permit: Permit,
    is_suspended: Arc<Mutex<bool>>,
}

impl Running {
    async fn run(mut self, limit: Phase, name: MethodName) -> Reply {
        let term = &self.permit.term;
        let mut reached = pin!(term.reaches(limit));

        let reply = poll_fn(|cx| {
            // After a pause of the process, this may run before the timer that wakes `reached`.
            let mut is_suspended = self.is_suspended.lock();
            if term.phase() >= limit {
                return Poll::Ready(None);
            }
            *is_suspended = false;
            drop(is_suspended);

            match self.handler.as_mut().poll(cx) {
                // The handler may have blocked beyond the term.
                Poll::Ready(reply) if reply.result.is_ok() && term.phase() >= limit => Poll::Ready(None),
                Poll::Ready(reply) => Poll::Ready(Some(reply)),
                Poll::Pending => {
                    *self.is_suspended.lock() = true;
                    reached.as_mut().poll(cx).map(|()| None)
                }
            }
        });
        if let Some(reply) = reply.await {
            return reply;
        }

        // From now on, a task of the handler that still reads its requests gets no more.
        drop(self.handler);
        *self.is_suspended.lock() = false;
        interrupted(CallContext::new(name))
    }
}
