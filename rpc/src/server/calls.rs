//! Lets other protocols call a server's services, with the same authenticator, limits, interceptors and counters.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ucrpc_transport::{Dispatcher, Sender};

use super::admission::decompress;
use super::admission::limits::Exceeded;
use super::admission::unread::Unread;
use super::dispatch::Method;
use super::execution::handlers::Site;
use super::execution::turns::Turn;
use super::execution::workers::Stage;
use super::method_id::MethodRef;
use super::metrics::monitor::{Monitor, Stay};
use super::metrics::stats::count;
use super::shared::ServerInner;
use super::slot::CallSlot;
use crate::alarm::until;
use crate::call::{CallContext, Deadline, Heading, Peer, Reply};
use crate::codec::CompressType;
use crate::service::{MethodDescriptor, Service};
use crate::shard::LocalArc;
use crate::streaming::{Failure, Outflow, Piped, Streaming};
use crate::wire::StreamKind;
use crate::{Code, Status};

/// Makes the calls that one connection of a [`Protocol`](crate::Protocol) carries. Clones are cheap.
///
/// A protocol [accepts](Self::accept) a call, reads its message, and [runs](NewCall::run) it. Both futures run the
/// application's code, so poll them on [`Self::dispatcher`].
#[derive(Clone)]
pub struct Calls(Arc<Client>);

struct Client {
    server: LocalArc<ServerInner>,
    peer: Arc<Peer>,
    dispatcher: Dispatcher,
    unread: Arc<Unread>,
    connection: Option<Arc<Stay>>,
}

impl Monitor {
    /// Lets the client of `connection` call the server's services.
    pub fn calls(&self, connection: &Sender) -> Calls {
        let (all, own) = (self.dispatchers(), connection.dispatcher().id());
        let dispatcher = all.iter().find(|one| one.id() == own).unwrap_or_else(|| self.place.any());
        Calls(Arc::new(Client {
            server: LocalArc::new(self.server.clone()),
            peer: Arc::new(Peer::new(&self.server.life, connection, self.server.limits.max_body_size)),
            dispatcher: dispatcher.clone(),
            unread: Unread::new(self.server.clone(), dispatcher.clone()),
            connection: self.connection.clone(),
        }))
    }
}

impl Calls {
    /// Where the calls are polled: the connection's dispatcher, or for a connection in the background one of the server's.
    pub fn dispatcher(&self) -> &Dispatcher {
        &self.0.dispatcher
    }

    /// The server's [`max_message`](super::ServerBuilder::max_message).
    pub fn max_message(&self) -> usize {
        self.0.server.max_message
    }

    /// The server's [`max_running_bytes`](super::ServerBuilder::max_running_bytes).
    pub fn max_running_bytes(&self) -> u64 {
        self.0.server.admission.max_bytes
    }

    /// Counts a call that the protocol ends before [`NewCall::run`], for example because its message is too long, and
    /// returns the status. The errors of [`Self::authenticate`], [`Self::accept`] and [`NewCall::run`] are counted already.
    pub fn refuse(&self, status: Status) -> Status {
        self.0.server.refusal(status)
    }

    /// Asks the server's authenticator who makes a call. It is asked for each call, because a proxy mixes clients.
    ///
    /// # Errors
    ///
    /// Why the authenticator has refused the caller, why its certificate is no longer trusted, or [`ERPCTIMEDOUT`](Code::ERPCTIMEDOUT).
    pub async fn authenticate(&self, heading: &Heading) -> Result<Arc<Peer>, Status> {
        let Client { server, peer, dispatcher, connection, .. } = &*self.0;
        if let Some(refusal) = connection.as_ref().and_then(|own| own.refusal.get()) {
            return Err(self.refuse(refusal.clone()));
        }
        let mut peer = peer.clone();
        if server.authenticator.is_some() {
            let asking =
                Box::pin(server.identify(heading.credentials.clone().unwrap_or_default(), &self.0.peer, dispatcher));
            let verdict = self.within(heading.deadline, async { Ok(asking.await) }).await;
            let identity = verdict.map_err(|late| self.refuse(late))??;
            Arc::make_mut(&mut peer).set_identity(identity);
        }
        Ok(peer)
    }

    /// Authenticates a call, and finds its method.
    ///
    /// # Errors
    ///
    /// As [`Self::authenticate`]; [`ENOSERVICE`](Code::ENOSERVICE), [`ENOMETHOD`](Code::ENOMETHOD);
    /// [`ELOGOFF`](Code::ELOGOFF) if the server is stopping, unless the call [is under way](Heading::is_under_way).
    pub async fn accept(&self, service: &str, method: &str, heading: Heading) -> Result<NewCall, Status> {
        let peer = self.authenticate(&heading).await?;
        let server = &self.0.server;
        if !heading.is_under_way {
            server.check_running()?;
        }
        let found = server.find(service, method).map_err(|status| server.refusal(status))?;
        let context = CallContext::headed(found.name((service.as_bytes(), method.as_bytes())), heading, peer);
        Ok(NewCall { calls: self.clone(), kind: found.called.kind(), method: found, context, failure: None })
    }

    /// Runs a step that comes before a call's handler, such as reading its message.
    ///
    /// # Errors
    ///
    /// The step's, or [`ERPCTIMEDOUT`](Code::ERPCTIMEDOUT) if it has to wait beyond the deadline.
    pub async fn within<T>(
        &self,
        deadline: Deadline,
        step: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let late = || Err(Status::deadline_exceeded("the deadline passed before the handler started"));
        until(self.dispatcher(), deadline.instant(), pin!(step)).await.unwrap_or_else(late)
    }

    /// Decompresses a message of a stream within the server's limits. Another thread does it for a large one.
    ///
    /// # Errors
    ///
    /// If the message is corrupt, or exceeds a limit.
    pub async fn decompress(&self, how: CompressType, message: Bytes) -> Result<Bytes, Status> {
        let (server, explain) = (&self.0.server, decompress::explain_to_others);
        match decompress::at_once(how, &message, self.max_message()) {
            Some(result) => result.map_err(|error| explain(&error)),
            None if server.handlers.workers().is_some() => {
                Ok(decompress::on_workers(server.shared(), how, message, explain).await?.0)
            }
            None => {
                let on = (self.dispatcher(), decompress::LaterCalls::Pass);
                decompress::elsewhere(server.shared(), on, how, message, explain).await
            }
        }
    }

    /// See [`crate::__private::run_on_workers`].
    pub(crate) async fn run_on_workers<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self.0.server.handlers.workers() {
            Some(workers) => workers.spawn(None, Stage::New, None, async move { work() }).await,
            None => work(),
        }
    }

    pub(crate) fn has_workers(&self) -> bool {
        self.0.server.handlers.workers().is_some()
    }

    /// Counts memory for a request that is arriving towards [`max_running_bytes`](super::ServerBuilder::max_running_bytes).
    ///
    /// # Errors
    ///
    /// [`ELIMIT`](Code::ELIMIT) if there is not that much left.
    pub fn hold_request(&self, bytes: usize) -> Result<HeldBytes, Status> {
        let server = &self.0.server;
        let held = HeldBytes { calls: self.clone(), bytes: server.admission.take_bytes(bytes), is_response: false };
        if held.bytes < bytes {
            count(&server.counters.limited);
            return Err(server.admission.out_of_bytes());
        }
        Ok(held)
    }

    /// Counts a response until the client has read it. While it has much to read, [`NewCall::run`] pauses its handlers.
    ///
    /// # Errors
    ///
    /// [`ELIMIT`](Code::ELIMIT) if the client has left too much unread and has stopped reading, or all
    /// clients together have reached the limit.
    pub fn hold_response(&self, bytes: usize) -> Result<HeldBytes, Status> {
        self.0.unread.check(bytes)?;
        self.0.unread.add(bytes);
        Ok(HeldBytes { calls: self.clone(), bytes, is_response: true })
    }
}

debug!(Calls, |this| peer: this.0.peer);

/// Memory that counts towards a limit of the server until this is dropped.
#[derive(Debug)]
#[must_use = "dropping it ends the count"]
pub struct HeldBytes {
    calls: Calls,
    bytes: usize,
    is_response: bool,
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        let Client { server, unread, .. } = &*self.calls.0;
        if self.is_response {
            unread.remove(self.bytes);
        } else {
            server.admission.give_bytes(self.bytes);
        }
    }
}

/// A call that the server has accepted, and that waits for its message.
#[must_use = "nothing happens before `run`"]
pub struct NewCall {
    calls: Calls,
    method: Method,
    context: CallContext,
    /// `None` while it is unknown which sides stream.
    kind: Option<StreamKind>,
    /// Set for a method that is declared with `stream`.
    failure: Option<Failure>,
}

impl NewCall {
    /// The service that is called.
    pub fn service(&self) -> &dyn Service {
        &*self.method.service
    }

    /// The method. `None` if the service does not declare it, as in a gateway.
    pub fn descriptor(&self) -> Option<&'static MethodDescriptor> {
        self.method.called.declared()
    }

    /// Which sides of the method stream. For a method without a [descriptor](Self::descriptor), only [`Self::find_kind`] can tell.
    #[doc(hidden)]
    #[inline]
    pub fn kind(&self) -> Option<StreamKind> {
        self.kind
    }

    /// Asks the service for the [kind](Self::kind) of a method that it does not declare. A relay asks its workers.
    #[doc(hidden)]
    pub async fn find_kind(&mut self) -> Result<Option<StreamKind>, Status> {
        let finding = self.method.service.find_kind(self.context.method());
        self.kind = self.calls.within(self.context.deadline(), finding).await?;
        Ok(self.kind)
    }

    /// For a method that is declared with `stream`: gives it the client's messages, if it takes a stream, and returns
    /// its own. If it returns a stream, the message of its reply means nothing.
    pub fn stream(&mut self, requests: Option<Streaming<Bytes>>) -> Outflow {
        let server_streams = matches!(self.kind, None | Some(StreamKind::Responses | StreamKind::Both));
        let kind = StreamKind::of_method(requests.is_some(), server_streams);
        let (piped, outflow, failure) = Piped::new(requests, kind);
        self.failure = Some(failure);
        self.context.set_carrier(Some(piped));
        outflow
    }

    /// Decompresses the message, and runs the interceptors and the handler.
    ///
    /// # Errors
    ///
    /// Why there is no reply: the message is corrupt, a limit is reached, the server is overloaded, the deadline has
    /// passed, or the handler has panicked.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call.
    pub async fn run(self, message: Bytes, how: CompressType) -> Result<Reply, Status> {
        self.run_to_deliver(message, how).await.map(|(reply, _)| reply)
    }

    /// As [`Self::run`], for a protocol that may fail to send the reply. The call is counted when its [`Delivery`] ends.
    ///
    /// # Errors
    ///
    /// As [`Self::run`].
    pub async fn run_to_deliver(self, mut message: Bytes, mut how: CompressType) -> Result<(Reply, Delivery), Status> {
        let Self { calls, method, mut context, failure, .. } = self;
        let Client { server, dispatcher, unread, .. } = &*calls.0;
        let (deadline, mut is_paced) = (context.deadline(), false);
        if how != CompressType::None {
            let unpacked = match calls.has_workers() {
                // A long message stays compressed until its call is queued.
                true => decompress::at_once(how, &message, server.max_message)
                    .map(|result| result.map_err(|error| decompress::explain_to_others(&error))),
                false => {
                    Some(Box::pin(calls.within(deadline, calls.decompress(how, std::mem::take(&mut message)))).await)
                }
            };
            if let Some(unpacked) = unpacked {
                message = unpacked.map_err(|status| calls.refuse(status))?;
                how = CompressType::None;
                is_paced = message.len() > decompress::AT_ONCE;
            }
        }
        // Calls wait for their turn only after this, where they count as backlog.
        let now = Instant::now();
        let (call, full) = {
            let weight =
                super::admission::decoded::weigh((method.called, method.layout), server, &mut context, &message, how)?;
            let mut call = server.admit(&method, now, deadline, weight.unwrap_or(message.len()), |_| Duration::ZERO)?;
            if weight.is_none() {
                call.postpone();
            }
            call.queue(context, message, how)
        };
        // The protocol limits the number of its calls, but it has no way to hold back their bytes.
        if full.is_some_and(|full| full.exceeded == Exceeded::Bytes) {
            return Err(server.refused(server.admission.out_of_bytes()));
        }
        let (mut slot, mut turn, mut begun) = (CallSlot::default(), Turn::default(), None);
        slot.put(call);
        let site = server.site(&method);
        let mut unanswered = Unanswered { server, called: method.called, site, admitted: now, deadline };
        let result = poll_fn(|cx| {
            let (_runtime, mut ended) = (server.handlers.enter(), None);
            let step = |cx: &mut Context<'_>| {
                let is_first = slot.is_queued();
                if is_first {
                    begun = server.latencies.as_ref().map(|_| Instant::now());
                }
                let mut advance = || slot.advance(Some(unread), &mut ended, cx);
                if is_first && is_paced { decompress::serve(advance) } else { advance() }
            };
            _ = turn.poll(cx, step);
            ended.map_or_else(|| slot.poll_expired(server, dispatcher, cx).map(Err), Poll::Ready)
        })
        .await;
        unanswered.deadline = Deadline::NEVER;
        if let Some(failure) = failure.filter(|_| !matches!(result, Ok(Reply { result: Ok(_), .. }))) {
            failure.signal();
        }
        let reply = result?;
        let begun = begun.filter(|_| reply.result.is_ok() && reply.context.has_heading());
        let success =
            begun.map(|begun| Success { server: server.clone(), called: method.called, took: begun.elapsed() });
        Ok((reply, Delivery { success, error: None }))
    }
}

/// Keeps a call whose handler has succeeded out of the metrics until its protocol knows whether it can send the response.
/// Dropping it counts the call as a success. For a reply with an error, it does nothing.
pub struct Delivery {
    /// `None` if there is nothing to count.
    success: Option<Success>,
    error: Option<Code>,
}

struct Success {
    server: LocalArc<ServerInner>,
    called: MethodRef,
    took: Duration,
}

impl Delivery {
    /// Counts the call with this result, and returns the result.
    ///
    /// # Errors
    ///
    /// That of `result`.
    pub fn end<T>(mut self, result: Result<T, Status>) -> Result<T, Status> {
        self.error = result.as_ref().err().map(Status::code);
        result
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if let Some(Success { server, called, took }) = &self.success {
            server.latencies.iter().for_each(|latencies| latencies.record(*called, *took, self.error));
        }
    }
}

debug!(Delivery);
debug!(NewCall, |this| method: this.context.method());

/// Tells the overload check if a call is dropped before its deadline.
struct Unanswered<'a> {
    server: &'a ServerInner,
    called: MethodRef,
    site: Site,
    admitted: Instant,
    /// [`Deadline::NEVER`] once the call has its result.
    deadline: Deadline,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(timeout) = self.deadline.remaining(self.admitted) {
            self.server.handlers.executor(self.site, self.called).abandoned(self.called.key(), self.admitted, timeout);
        }
    }
}
