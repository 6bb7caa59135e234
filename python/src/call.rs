//! The options of a call, the memory that it lends, and its response.

use std::{mem, pin::pin, sync::Arc, task::Poll, time::Duration};

use pyo3::{IntoPyObjectExt, prelude::*, types::PyDict};
use ucrpc::{
    Bytes, Channel, Code, Metadata, RecvLoan, Response, SendLoan, Status, Streaming,
    raw::{
        __private::{files::FILE_KEY, in_trace_of},
        call::{Inherited, MethodName, RawMessage, RawResponse},
        client::Call,
    },
};

use crate::{
    cancel_scope::Watch,
    errors::{Entries, invalid, to_duration, to_entries, to_metadata},
    file::{OpenFile, OpenTarget, Target, check_attached},
    layout::{self, Packed},
    memory::{buffer::Buffer, export},
    op::{Cancellation, Op},
    options::PlainOptions,
    own_calls,
    request::Request,
    stream::Message,
};

/// What a call has besides its message: a dictionary of plain options, or a `Prepared` of `_payload/_options.py`.
#[derive(Default)]
pub(crate) struct Given<'py> {
    pub(crate) plain: PlainOptions,
    pub(crate) prepared: Option<Options<'py>>,
}

impl<'py> Given<'py> {
    pub(crate) fn read(options: Option<&Bound<'py, PyAny>>) -> PyResult<Self> {
        let Some(options) = options else { return Ok(Self::default()) };
        if let Ok(plain) = options.cast::<PyDict>() {
            return Ok(Self { plain: PlainOptions::read(plain, None)?, prepared: None });
        }

        let prepared: Options<'py> = options.extract()?;
        let mut plain = PlainOptions::read(&prepared.given, Some("metadata"))?;
        plain.timeout = prepared.timeout.map(to_duration).transpose()?;
        plain.metadata = to_metadata(&prepared.metadata)?;
        Ok(Self { plain, prepared: Some(prepared) })
    }
}

/// The attributes of `Prepared` in `_payload/_options.py`.
#[derive(FromPyObject)]
pub(crate) struct Options<'py> {
    /// The keyword arguments. `timeout` and `metadata` replace theirs.
    given: Bound<'py, PyDict>,
    timeout: Option<f64>,
    metadata: Entries,
    send: Vec<Bound<'py, PyAny>>,
    /// The caller may change what it sends as soon as the call has ended.
    is_lent: bool,
    targets: Vec<Bound<'py, PyAny>>,
    /// The file whose range is the request's attachment.
    source_file: Option<OpenFile>,
    /// The file that receives the response's attachment.
    target_file: Option<Bound<'py, OpenTarget>>,
    /// The id of the claim on the memory of `into`.
    pub(crate) claim: Option<u64>,
}

/// The caller's memory, which must be the caller's again when the call has ended.
#[derive(Default)]
pub(crate) struct Loans {
    sent: Option<SendLoan>,
    target: Option<RecvLoan>,
    /// The length of the target, in bytes.
    room: usize,
}

impl Loans {
    /// Moves the attachment to the target. Returns how many bytes are there now.
    async fn land(&mut self, response: &mut RawResponse) -> Result<usize, Status> {
        let Some(target) = &mut self.target else { return Ok(0) };
        // Python copies an attachment of another length, or finds out what is wrong with it.
        if ![0, self.room].contains(&response.attachment.len()) {
            return Ok(0);
        }
        match target.finish(response).await {
            Ok(buffers) => Ok(buffers.iter().map(|buffer| buffer.len()).sum()),
            Err(status) if status.code() == Code::EMSGSIZE => Ok(0),
            Err(status) => Err(status),
        }
    }

    async fn take_back(self) {
        // Both stop before either is awaited.
        let sent = self.sent.map(SendLoan::take_back);
        let target = self.target.map(RecvLoan::take_back);
        if let Some(sent) = sent {
            sent.await;
        }
        if let Some(target) = target {
            target.await;
        }
    }
}

/// A call that has not started.
pub(crate) struct Prepared<Req, Resp> {
    call: Call<Channel, Req, Resp>,
    inherited: Inherited,
    /// The metadata of the request whose handler makes this call, if that is traced.
    trace: Option<Metadata>,
    loans: Loans,
    source_file: Option<Box<OpenFile>>,
    target_file: Option<Box<Target>>,
    /// The address of a channel that has only one.
    server: Option<Arc<str>>,
    /// The call uses the caller's arrays or files.
    has_arrays: bool,
}

impl<Req, T> Prepared<Req, Streaming<T>> {
    /// `None` leaves the limit to the channel.
    pub(crate) fn idle_timeout(mut self, timeout: Option<Duration>) -> Self {
        if timeout.is_some() {
            self.call = self.call.idle_timeout(timeout);
        }
        self
    }
}

impl<Req, Resp> Prepared<Req, Resp> {
    pub(crate) fn new(channel: Channel, name: &str, request: Req, parent: Option<&Request>) -> PyResult<Self> {
        let Some((service, method)) = name.rsplit_once('/') else {
            return Err(invalid(format!("{name:?} names no method: write package.Service/Method")));
        };
        // gRPC writes a method as /package.Service/Method. No service's name has a slash.
        let service = service.strip_prefix('/').unwrap_or(service);
        let mut call = Call::new(channel, MethodName::new(service.to_owned(), method.to_owned()), request);
        if let Some(id) = parent.and_then(Request::inherited_id) {
            call = call.request_id(id);
        }
        let inherited = parent.map_or(Inherited::NONE, Request::inherited);
        let trace = parent.and_then(Request::traced_metadata);
        Ok(Self {
            call,
            inherited,
            trace,
            loans: Loans::default(),
            source_file: None,
            target_file: None,
            server: None,
            has_arrays: false,
        })
    }

    pub(crate) fn at(self, server: Option<Arc<str>>) -> Self {
        Self { server, ..self }
    }

    pub(crate) fn with(mut self, options: Given<'_>) -> PyResult<Self> {
        self.call = options.plain.apply(self.call);
        let Some(options) = options.prepared else { return Ok(self) };
        self.has_arrays = options.source_file.is_some() || options.target_file.is_some();
        self.source_file = options.source_file.map(Box::new);
        self.target_file = options.target_file.map(|file| file.get().take()).transpose()?.map(Box::new);
        if self.target_file.is_some() {
            self.call = self.call.metadata(FILE_KEY, "wanted");
        }

        let pieces = export::pieces(&options.send)?;
        if let Some(targets) = export::targets(&options.targets, &pieces)?.filter(|targets| !targets.is_empty()) {
            self.has_arrays = true;
            self.loans.room = targets.iter().map(|target| target.len()).sum();
            self.loans.target = Some(RecvLoan::new(targets));
        }
        if !pieces.is_empty() {
            self.has_arrays = true;
            self.call = match options.is_lent {
                true => self.call.attachment(&*self.loans.sent.insert(SendLoan::new(pieces))),
                false => self.call.attachment(pieces),
            };
        }
        Ok(self)
    }

    pub(crate) fn in_pieces(mut self, in_pieces: bool) -> Self {
        if in_pieces {
            self.call = self.call.in_pieces();
        }
        self
    }

    pub(crate) fn sharing(mut self, claim: Option<String>) -> Self {
        if let Some(claim) = claim {
            self.call = self.call.metadata(own_calls::KEY, claim);
        }
        self
    }
}

impl Prepared<RawMessage, RawMessage> {
    /// Adds arrays to a call whose options have none.
    pub(crate) fn with_packed(mut self, arrays: Option<&Packed>) -> Self {
        if let Some(Packed { description, attachment }) = arrays {
            self.call = self.call.metadata(layout::KEY, description.clone()).attachment(attachment.clone());
        }
        self
    }

    /// Lets the response arrive in the caller's arrays. That of an upload is copied there instead.
    pub(crate) fn receive_directly(mut self) -> Self {
        if let Some(target) = &self.loans.target {
            self.call = self.call.receive_into_loan(target);
        }
        self
    }
}

impl<Req: Send + 'static, Resp: 'static> Prepared<Req, Resp> {
    /// The operation that makes the call. `split` turns its result into the response and whatever else Python gets.
    pub(crate) fn into_op<T, Rest>(
        self,
        watch: Watch,
        split: impl FnOnce(T) -> (RawResponse, Rest) + Send + 'static,
    ) -> Op
    where
        Call<Channel, Req, Resp>: IntoFuture<Output = Result<T, Status>, IntoFuture: Send>,
        T: Send + 'static,
        Rest: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let Self { mut call, inherited, trace, mut loans, source_file, mut target_file, server, has_arrays } = self;
        let start = move |call: Call<Channel, Req, Resp>| {
            inherited.enter(|| match trace {
                Some(metadata) => in_trace_of(&metadata, || call.into_future()),
                None => call.into_future(),
            })
        };
        if !has_arrays {
            let work = async {
                let (response, rest) = split(watch.guard(pin!(start(call))).await?);
                Ok(Received::new(rest, response, 0, server))
            };
            return Op::new(work).light(true);
        }
        let cancellation = Cancellation::default();
        let signal = cancellation.clone();
        let afterwards = target_file.as_mut().and_then(|target| target.afterwards.take());
        let work = async move {
            let received = signal.guard(async {
                let receiving = pin!(async {
                    if let Some(file) = source_file {
                        call = call.attachment(Box::pin(file.range().read()).await?);
                    }
                    let (mut response, rest) = split(start(call).await?);
                    let landed = loans.land(&mut response).await?;
                    Ok(Received::new(rest, response, landed, server))
                });
                watch.guard(receiving).await
            });
            let received = received.await;
            loans.take_back().await;

            let mut received = received?;
            if let Some(file) = target_file {
                check_attached(&received.metadata, &received.attachment)?;
                // A cancellation waits for this write, so that the file is the caller's again when the call has raised.
                let mut block = Some(Ok(((), mem::take(&mut received.attachment).into())));
                received.landed =
                    Box::pin(file.write(signal, None, move |_| Poll::Ready(block.take()))).await? as usize;
            }
            Ok(received)
        };
        Op::new(work).cancelled_by(cancellation).followed_by(afterwards)
    }
}

pub(crate) fn split_message(response: Response<RawMessage>) -> (RawResponse, Message) {
    (response.raw, Message(response.message.0))
}

/// The name of a transport as the scheme of an address.
pub(crate) fn to_scheme(transport: &'static str) -> &'static str {
    if transport == "shared memory" { "shm" } else { transport }
}

/// Becomes `Response` in `_payload/_received.py`: the message or the stream, what came with it or `None`, and the call's route.
struct Received<T> {
    body: T,
    metadata: Metadata,
    attachment: Bytes,
    /// How many bytes of the attachment are in the caller's arrays or file instead.
    landed: usize,
    transport: &'static str,
    attempts: u32,
    server: Option<Arc<str>>,
}

impl<T> Received<T> {
    fn new(body: T, response: RawResponse, landed: usize, only_server: Option<Arc<str>>) -> Self {
        let RawResponse { metadata, attachment, stats, .. } = response;
        let server = stats.server.or(only_server);
        Self { body, metadata, attachment, landed, transport: stats.transport, attempts: stats.attempts, server }
    }
}

impl<'py, T: IntoPyObject<'py>> IntoPyObject<'py> for Received<T> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let is_bare = self.metadata.is_empty() && self.attachment.is_empty() && self.landed == 0;
        let parts =
            (!is_bare).then(|| (to_entries(py, &self.metadata), Buffer::of_attachment(self.attachment), self.landed));
        (self.body, parts, (to_scheme(self.transport), self.attempts, self.server.as_deref())).into_bound_py_any(py)
    }
}
