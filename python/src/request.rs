//! A call as its handler in Python sees it.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Waker},
    time::Instant,
};

use pyo3::prelude::*;
use ucrpc::{
    Bytes, CallContext, Deadline, Metadata, Peer, Status, Streaming,
    raw::{__private::BatchControl, call::Inherited, server::Stopping, wire::MessageBuf},
    transport::Transport,
};

use crate::{
    batches::Batches,
    claim::Claim,
    errors::{Entries, Failure, ReceivedEntries, invalid, to_duration, to_entries, to_metadata, to_status},
    exchange::{Body, Exchange, Extras},
    file::OpenFile,
    item::Item,
    layout::{self, Packed},
    lock::lock,
    memory::{buffer::Buffer, export::pieces},
    op::Op,
    own_calls,
    stream::Receiver,
};

/// The most that Linux buffers for a TCP socket by default.
const SOCKET_BUFFER: usize = 4 << 20;

/// No claim has this id.
const NO_CLAIM: u64 = u64::MAX;

/// The metadata of a response, and its arrays, which must never change again.
type Parts<'py> = Option<(Entries, Vec<Bound<'py, PyAny>>)>;

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Request {
    /// The call's number in its inbox.
    #[pyo3(get)]
    id: u64,
    /// The method's number among all of the server.
    #[pyo3(get)]
    method: usize,
    message: Bytes,
    attachment: Bytes,
    metadata: Metadata,
    request_id: Option<Arc<str>>,
    peer: Peer,
    stopping: Option<Mutex<Stopping>>,
    inherited: Inherited,
    /// The handler has ended. Tasks that it has started may still have the request in their context variable.
    is_done: AtomicBool,
    /// The claim that a caller in this process has named.
    caller: Option<u64>,
    /// The claim on the memory of the method's `into`.
    claim: AtomicU64,
    marker: OnceLock<Claim>,
    messages: Mutex<Option<Streaming<Item>>>,
    batches: Option<BatchControl>,
    exchange: Arc<Exchange>,
}

/// The parts of a request that are not in its context.
pub(crate) struct Arrival {
    pub(crate) method: usize,
    pub(crate) message: Bytes,
    pub(crate) messages: Option<Streaming<Item>>,
    pub(crate) batches: Option<BatchControl>,
}

impl Request {
    /// A request that belongs to no call, as for the authenticator.
    pub(crate) fn new(id: u64, arrival: Arrival, peer: Peer, exchange: Arc<Exchange>) -> Self {
        Self {
            id,
            method: arrival.method,
            message: arrival.message,
            attachment: Bytes::new(),
            metadata: Metadata::new(),
            request_id: None,
            peer,
            stopping: None,
            inherited: Inherited::NONE,
            is_done: AtomicBool::new(false),
            caller: None,
            claim: AtomicU64::new(NO_CLAIM),
            marker: OnceLock::new(),
            messages: Mutex::new(arrival.messages),
            batches: arrival.batches,
            exchange,
        }
    }

    pub(crate) fn of_call(id: u64, arrival: Arrival, context: &mut CallContext, exchange: Arc<Exchange>) -> Self {
        let mut request = Self::new(id, arrival, context.peer().clone(), exchange);
        request.attachment = context.take_attachment();
        request.metadata = context.metadata().clone();
        request.request_id = context.request_id().map(Arc::from);
        request.caller = own_calls::claim_in(&request.metadata);
        request.stopping = Some(Mutex::new(context.stopping()));
        request.inherited = context.inherited();
        request
    }

    /// What the calls that the handler makes inherit.
    pub(crate) fn inherited(&self) -> Inherited {
        if self.is_done.load(Relaxed) { Inherited::NONE } else { self.inherited }
    }

    /// The request id of the calls that the handler makes.
    pub(crate) fn inherited_id(&self) -> Option<Arc<str>> {
        self.request_id.clone().filter(|_| !self.is_done.load(Relaxed))
    }

    /// The metadata, if the calls that the handler makes inherit a trace. It may have W3C's trace context.
    pub(crate) fn traced_metadata(&self) -> Option<Metadata> {
        self.inherited().trace.map(|_| self.metadata.clone())
    }

    pub(crate) fn reply_with(&self, message: &[u8], extras: Extras) {
        self.finish();
        self.exchange.answer(Ok((Body::One(MessageBuf::copy_from_slice(message, 0)), Some(extras))));
    }

    fn respond(&self, body: Body, parts: Parts<'_>) -> PyResult<()> {
        let extras = parts.map(|(entries, arrays)| {
            PyResult::Ok(Extras { metadata: to_metadata(&entries)?, attachment: pieces(&arrays)?.into() })
        });
        self.exchange.answer(Ok((body, extras.transpose()?)));
        Ok(())
    }
}

#[pymethods]
impl Request {
    /// Makes a request that no caller has sent, for a test of a handler. It copies the pieces of the attachment.
    #[new]
    fn for_test(
        metadata: Entries,
        attachment: Vec<Bound<'_, PyAny>>,
        timeout: Option<f64>,
        identity: Option<String>,
        request_id: Option<&str>,
    ) -> PyResult<Self> {
        let mut context = CallContext::default().with_attachment(pieces(&attachment)?.concat());
        if let Some(identity) = identity {
            context = context.with_identity(identity);
        }
        let arrival = Arrival { method: 0, message: Bytes::new(), messages: None, batches: None };
        let mut request = Self::of_call(0, arrival, &mut context, Arc::default());
        request.metadata = to_metadata(&metadata)?;
        request.request_id = request_id.map(Arc::from);
        if let Some(timeout) = timeout {
            request.inherited.deadline = Deadline::after(Instant::now(), to_duration(timeout)?);
        }
        Ok(request)
    }

    #[getter]
    fn message(&self) -> &[u8] {
        &self.message
    }

    #[getter]
    fn attachment(&self) -> Option<Buffer> {
        Buffer::of_attachment(self.attachment.clone())
    }

    #[getter]
    fn metadata<'py>(&self, py: Python<'py>) -> ReceivedEntries<'py> {
        to_entries(py, &self.metadata)
    }

    #[getter]
    fn request_id(&self) -> Option<&str> {
        self.request_id.as_deref()
    }

    /// The bytes of a response that the transport will probably take at once. UCX could go on reading a region's memory later.
    #[getter]
    fn max_loan(&self) -> usize {
        match self.peer.transport() {
            Some(Transport::SharedMemory) => usize::MAX,
            Some(Transport::Tcp | Transport::Unix) => SOCKET_BUFFER,
            _ => 0,
        }
    }

    #[getter]
    fn time_left(&self) -> Option<f64> {
        self.inherited.deadline.remaining(Instant::now()).map(|left| left.as_secs_f64())
    }

    /// A handler that runs on the dispatcher's thread keeps that from noticing the deadline, so this reads the clock.
    #[getter]
    fn is_cancelled(&self) -> bool {
        self.exchange.is_cancelled() || self.inherited.deadline.is_expired(Instant::now())
    }

    #[getter]
    fn is_answered(&self) -> bool {
        self.exchange.is_answered()
    }

    #[getter]
    fn is_done(&self) -> bool {
        self.is_done.load(Relaxed)
    }

    /// The id of the claim that the handler's calls share: that of its `into`, or else its marker, which passes on the caller's.
    #[getter]
    pub(crate) fn claim(&self) -> Option<u64> {
        match self.claim.load(Relaxed) {
            NO_CLAIM if self.is_done() => None,
            NO_CLAIM => Some(self.marker.get_or_init(|| Claim::marker(self.caller)).id),
            claim => Some(claim),
        }
    }

    /// True if the caller is in this process, and is a handler or has an `into`.
    #[getter]
    fn has_caller(&self) -> bool {
        self.caller.is_some()
    }

    /// Returns true if the handler of `other` has made this call, directly or through further handlers of this process.
    pub(crate) fn is_caused_by(&self, other: &Self) -> bool {
        self.caller.zip(other.marker.get()).is_some_and(|(caller, marker)| marker.leads_to(caller))
    }

    fn note_claim(&self, claim: u64) {
        self.claim.store(claim, Relaxed);
    }

    #[getter]
    fn is_stopping(&self) -> bool {
        let Some(stopping) = &self.stopping else { return false };
        pin!(&mut *lock(stopping)).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[getter]
    fn peer_address(&self) -> Option<String> {
        self.peer.address().map(|address| address.to_string())
    }

    #[getter]
    fn peer_name(&self) -> Option<&str> {
        self.peer.certificate()?.name()
    }

    #[getter]
    fn identity(&self) -> Option<&str> {
        self.peer.identity::<String>().map(String::as_str)
    }

    /// `None` unless the call has a stream over UCX.
    fn batches(&self) -> Option<Batches> {
        self.batches.clone().map(Batches::new)
    }

    /// Reads a range for the response. The operation gives `None` if that is empty.
    fn read_file(&self, py: Python<'_>, file: &OpenFile, is_on_loop: bool) -> Op {
        file.snapshot(py, Some(&self.peer), is_on_loop)
    }

    /// Takes the client's stream, if the method has one.
    fn take_messages(&self) -> Option<Receiver> {
        lock(&self.messages).take().map(Receiver::new)
    }

    fn reply(&self, message: &[u8], parts: Parts<'_>) -> PyResult<()> {
        self.finish();
        self.respond(Body::One(MessageBuf::copy_from_slice(message, 0)), parts)
    }

    fn reply_packed(&self, message: &[u8], arrays: &Packed) -> PyResult<()> {
        let mut metadata = Metadata::new();
        metadata.append(layout::KEY, arrays.description.clone()).map_err(invalid)?;
        self.reply_with(message, Extras { metadata, attachment: arrays.attachment.clone().into() });
        Ok(())
    }

    /// Responds with a stream.
    fn open(&self, messages: &Receiver, parts: Parts<'_>) -> PyResult<()> {
        self.respond(Body::Many(messages.take()?), parts)
    }

    fn fail(&self, failure: Failure) {
        self.finish();
        self.exchange.answer(Err(to_status(failure)));
    }

    /// Notes the end of the handler.
    fn finish(&self) {
        self.is_done.store(true, Relaxed);
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if !self.exchange.is_answered() {
            self.exchange.answer(Err(Status::cancelled("the handler was dropped")));
        }
    }
}
