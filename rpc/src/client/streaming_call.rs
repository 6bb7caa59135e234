//! Calls of methods that are declared with `stream`.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use prost::Message;
use ucrpc_transport::{Error, ErrorKind};

use super::attempts::Opens;
use super::call::decode_response;
use super::call::{Call, RawCall};
use super::channel::Channel;
use super::ending::CallEnd;
use super::idle_timer::IdleTimer;
use super::open_stream::OpenStream;
use crate::alarm::Alarm;
use crate::call::decode::decode_streamed_response;
use crate::call::{RawResponse, Response};
use crate::mux::{BatchControl, StreamCore, StreamEnd};
use crate::streaming::{StreamReader, StreamWriter, Streaming, Unsent};
use crate::testing::PausedTimer;
use crate::wire::{MessageBuf, Segments, StreamKind};
use crate::{Code, Status};

/// A call that takes or returns a [`Streaming`]. Dropping it cancels the call.
pub type StreamingCall<T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send>>;

impl<C, Req, T> Call<C, Req, Streaming<T>> {
    /// Fails the stream with [`Code::ERPCTIMEDOUT`] when its reader has waited this long for one message, and cancels the call. The
    /// balancer counts that as a failure of the server.
    ///
    /// It also limits the wait for the server to open the stream. Connecting does not count, and neither does time that the reader spends
    /// elsewhere. A large message must arrive whole within the timeout.
    /// `None` lifts [the channel's limit](super::ChannelBuilder::idle_timeout), as a subscription needs.
    pub fn idle_timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.options.idle_timeout = Some(timeout.into().unwrap_or(Duration::MAX));
        self
    }
}

/// The server streams: `T` comes back as [`Streaming`].
impl<Req, T> IntoFuture for Call<Channel, Req, Streaming<T>>
where
    Req: Message,
    T: Message + Default + 'static,
{
    type Output = Result<Streaming<T>, Status>;
    type IntoFuture = StreamingCall<Streaming<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let opening = self.into_raw().map(|(channel, call)| Opened::open(channel, call, StreamKind::Responses));
        Box::pin(async move { Ok(opening?.await?.receive()) })
    }
}

/// The client streams: one response comes back.
impl<Req, Resp> IntoFuture for Call<Channel, Streaming<Req>, Resp>
where
    Req: Message + Default + 'static,
    Resp: Message + Default + 'static,
{
    type Output = Result<Response<Resp>, Status>;
    type IntoFuture = StreamingCall<Response<Resp>>;

    fn into_future(self) -> Self::IntoFuture {
        let opening = open_for_requests(self, StreamKind::Requests);
        Box::pin(async move {
            let (requests, opening) = opening?;
            opening.await?.upload(requests, decode_response).await
        })
    }
}

/// Both sides stream.
impl<Req, T> IntoFuture for Call<Channel, Streaming<Req>, Streaming<T>>
where
    Req: Message + Default + 'static,
    T: Message + Default + 'static,
{
    type Output = Result<Streaming<T>, Status>;
    type IntoFuture = StreamingCall<Streaming<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let opening = open_for_requests(self, StreamKind::Both);
        Box::pin(async move {
            let (requests, opening) = opening?;
            Ok(opening.await?.exchange(requests))
        })
    }
}

impl<C, Req: Message + Default, Resp> Call<C, Streaming<Req>, Resp> {
    /// Separates the requests from the call that opens their stream. That call has a default message, because brpc's servers
    /// parse one.
    pub(crate) fn into_opening(self) -> Result<(C, Streaming<Req>, RawCall), Status> {
        self.serialize(|_, names| MessageBuf::encode(&Req::default(), names))
    }
}

/// Starts a call. Returns its requests, and a future that is ready when its stream is open.
fn open_for_requests<Req: Message + Default, Resp>(
    call: Call<Channel, Streaming<Req>, Resp>,
    kind: StreamKind,
) -> Result<(Streaming<Req>, StreamingCall<Opened>), Status> {
    let (channel, requests, call) = call.into_opening()?;
    Ok((requests, Opened::open(channel, call, kind)))
}

/// The response that has opened a stream, and the stream's halves. Dropping it cancels the call.
pub(crate) struct Opened {
    pub(crate) response: RawResponse,
    replies: Replies,
    writer: StreamWriter,
    end: CallEnd,
}

impl Opened {
    /// Starts a call. The future is ready when its stream is open.
    pub(crate) fn open(channel: Channel, call: RawCall, kind: StreamKind) -> StreamingCall<Self> {
        let config = channel.inner.streaming.typed().of_kind(kind);
        Self::open_as(channel, call, Opens { config, is_upload: kind == StreamKind::Requests, is_byte_stream: false })
    }

    pub(super) fn open_as(channel: Channel, call: RawCall, opens: Opens) -> StreamingCall<Self> {
        let deadline = call.options.deadline;
        let started = call.options.started.unwrap_or_else(Instant::now);
        let paused = channel.inner.paused_deadline(deadline, started).unwrap_or_default();
        let idle = channel.inner.idle_timer(&call.options);
        let mut call = OpenStream::start(channel, call, opens);
        Box::pin(async move {
            let (response, stream, end) = std::future::poll_fn(move |cx| call.poll_open(cx)).await?;
            let (reader, writer) = stream.split();
            writer.stream().allow_passing();
            let replies = Replies { reader, deadline: deadline.instant(), alarm: Alarm::default(), paused, idle };
            Ok(Self { response, replies, writer, end })
        })
    }

    pub(super) fn stream(&self) -> &Arc<StreamCore> {
        self.writer.stream()
    }

    /// Lets replies bypass their reader, which writes each of them to `target` unchanged.
    pub(super) fn forward_to(&self, target: &Arc<StreamCore>) {
        let idle = self.replies.idle.as_ref();
        if !idle.is_some_and(IdleTimer::is_paused) {
            self.stream().forward_to(target, idle.is_some());
        }
    }

    /// Continues a call in which the server streams.
    pub(crate) fn receive<T: Message + Default + 'static>(self) -> Streaming<T> {
        drop(self.writer);
        // There are no requests, so dropping the replies is a regular end.
        self.replies.reader.stream().lock().finish_sending();
        self.replies.decode(self.response, self.end)
    }

    /// Continues a call in which the client streams, up to its response, which `decode` turns into the caller's result.
    pub(crate) async fn upload<Req: Message, T>(
        self,
        requests: Streaming<Req>,
        decode: fn(RawResponse) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let Self { response, replies, writer, mut end } = self;
        end.note_client_streams();
        let result = Self::send_and_wait(response, replies, writer, requests, &mut end).await.and_then(decode);
        let result = result.map_err(|status| status.at(end.server()));
        end.report(result.as_ref().map(drop));
        result
    }

    /// Sends the requests of an upload, and waits for its response. `first` is the response that has opened the stream.
    async fn send_and_wait<Req: Message>(
        first: RawResponse,
        mut replies: Replies,
        writer: StreamWriter,
        requests: Streaming<Req>,
        report: &mut CallEnd,
    ) -> Result<RawResponse, Status> {
        let stream = writer.stream().clone();
        let mut sending = pin!(send_requests(writer, requests));
        let (mut sent, opened) = (None, Instant::now());
        let end = std::future::poll_fn(|cx| {
            let progress = if sent.is_none() { sending.as_mut().poll(cx) } else { Poll::Pending };
            if let Poll::Ready(result) = progress {
                if result.is_ok() && !stream.tells_end() {
                    // Only a close tells brpc's server that it has everything.
                    stream.close();
                }
                sent = Some(result);
            }
            match replies.check_deadline(cx) {
                Ok(()) => replies.reader.poll_response(cx),
                Err(late) => Poll::Ready(StreamEnd::Broken(late)),
            }
        })
        .await;
        let mut raw = match (end, sent) {
            (_, Some(Err(Unsent::Failed(status)))) => {
                report.blame_caller();
                return Err(status);
            }
            (StreamEnd::Broken(status), _) => return Err(status),
            (StreamEnd::Said(last), _) => stream.decode_end(last)?.with_stats(first.stats),
            // brpc's server answered before it had the requests.
            (StreamEnd::Closed, Some(Ok(()))) => first,
            (StreamEnd::Closed, _) => {
                return Err(Status::new(Code::ECLOSE, "the server closed the stream before it had all requests"));
            }
        };
        raw.stats.latency += opened.elapsed();
        Ok(raw)
    }

    /// Continues a call in which both sides stream.
    pub(crate) fn exchange<Req, T>(self, requests: Streaming<Req>) -> Streaming<T>
    where
        Req: Message + 'static,
        T: Message + Default + 'static,
    {
        let dispatcher = self.stream().dispatcher().clone();
        let (sending, replies) = self.split(requests);
        // The producer may use tokio if the caller does.
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(sending)),
            Err(_) => dispatcher.spawn_task(move || sending),
        }
        replies
    }

    /// Like [`Self::exchange`], but the caller polls the future that sends the requests.
    pub(super) fn split<Req, T>(self, requests: Streaming<Req>) -> (impl Future<Output = ()>, Streaming<T>)
    where
        Req: Message + 'static,
        T: Message + Default + 'static,
    {
        let Self { response, replies, writer, mut end } = self;
        end.note_client_streams();
        let sending = send_requests(writer, requests);
        (async move { drop(sending.await) }, replies.decode(response, end))
    }
}

/// What the server sends. Dropping it cancels the call.
struct Replies {
    reader: StreamReader,
    /// The caller's own, which covers the whole stream. The channel's timeout covers only the opening. `None` also after the stream
    /// has turned out to have ended in time.
    deadline: Option<Instant>,
    alarm: Alarm,
    /// The same on the paused clock of a test.
    paused: PausedTimer,
    idle: Option<IdleTimer>,
}

impl Replies {
    /// Fails after the deadline, even if messages wait. Those of a stream that has ended in time are all delivered.
    fn check_deadline(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        let stream = self.reader.stream();
        let is_due = |at: &mut Instant| {
            *at <= Instant::now()
                || self.paused.fires(cx)
                || self.alarm.poll(stream.dispatcher(), Some(*at), cx).is_ready()
        };
        if self.deadline.take_if(is_due).is_none() {
            return Ok(());
        }
        let end = stream.lock().end.clone();
        let is_late = match end {
            // The server has the same deadline.
            Some(StreamEnd::Said(last)) => stream.decode_end(last).is_err_and(|why| why.code() == Code::ERPCTIMEDOUT),
            end => end.is_none(),
        };
        if is_late {
            let is_cut_off = stream.table.outage().is_some();
            stream.suspect_sides();
            stream.reset();
            if is_cut_off {
                let text = "the server could not be reached until the call's deadline";
                return Err(Error::new(ErrorKind::TimedOut, text).into());
            }
            return Err(Status::new(Code::ERPCTIMEDOUT, "the call did not end before its deadline"));
        }
        Ok(())
    }

    #[inline]
    fn poll_next<T: Message + Default>(
        &mut self,
        attachment: &mut Segments,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<T, Status>>> {
        if self.deadline.is_some() {
            self.check_deadline(cx)?;
        }
        self.reader.poll_decoded(attachment, cx, decode_streamed_response)
    }

    /// Call this when there is no message. Resets the stream if the reader has waited for its idle timeout, and returns the error.
    fn poll_idle(&mut self, end: &mut CallEnd, cx: &mut Context<'_>) -> Poll<Status> {
        end.note_wait();
        let (Some(idle), stream) = (&mut self.idle, self.reader.stream()) else { return Poll::Pending };
        stream.forwarded_at().into_iter().for_each(|at| idle.restart(at));
        let status = ready!(idle.poll(stream.dispatcher(), cx)).at(end.server());
        end.blame_server();
        stream.suspect_sides();
        stream.reset();
        Poll::Ready(status)
    }

    fn decode<T: Message + Default + 'static>(mut self, response: RawResponse, mut end: CallEnd) -> Streaming<T> {
        let batches = BatchControl::of(self.reader.stream());
        let replies = Streaming::attaching(move |beside, cx| {
            let next = match self.poll_next(&mut beside.attachment, cx) {
                Poll::Ready(Some(Err(status))) => Some(Err(status.at(end.server()))),
                Poll::Ready(next) => next,
                Poll::Pending => Some(Err(ready!(self.poll_idle(&mut end, cx)))),
            };
            self.idle.iter_mut().for_each(IdleTimer::stop);
            end.watch(&next);
            Poll::Ready(next)
        });

        let mut replies = replies.with_response(response);
        replies.batches = batches;
        replies
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        self.reader.stream().leave();
    }
}

/// Sends requests, and tells the server whether they are complete.
fn send_requests<T: Message>(
    mut writer: StreamWriter,
    requests: Streaming<T>,
) -> impl Future<Output = Result<(), Unsent>> {
    // A runtime that ends may drop the future before its first poll.
    let unfinished = Unfinished(writer.stream().clone());
    async move {
        let sent = writer.send_all(requests).await;
        let failure = match &sent {
            Err(Unsent::Failed(status)) => Some(status),
            Err(Unsent::Lost(status)) => {
                unfinished.0.lose_request(status.clone());
                Some(status)
            }
            Ok(()) | Err(Unsent::Unwanted(_)) => None,
        };
        unfinished.0.end_requests(failure);
        sent
    }
}

/// Requests that have not ended. If their producer panics or is dropped, the server gets an error.
struct Unfinished(Arc<StreamCore>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.end_requests(Some(&Status::new(Code::ECANCELED, "the producer was dropped before it had finished")));
    }
}
