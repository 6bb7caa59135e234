//! Makes the calls of `press`, and reads their streams.

use std::{
    cell::RefCell,
    pin::pin,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::{Either, select};
use tokio::sync::Notify;
use ucrpc::{
    Channel, Code, Metadata, Status, Streaming,
    raw::{
        call::{CallOptions, Deadline, MethodName},
        client::{Call, RawCall, RawCaller},
        wire::MessageBuf,
    },
};

use super::timing::{End, Timeline, Timings};
use crate::{call::Serialized, perf::Calls};

/// Which sides of a method stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Streams {
    Requests,
    Responses,
    Both,
}

/// The call that is made again and again.
pub(super) struct Request {
    pub(super) method: MethodName,
    /// Bytes of the method's name, for which the message leaves room.
    pub(super) name_len: usize,
    pub(super) streams: Option<Streams>,
    /// There is exactly one, unless the requests are a stream.
    pub(super) messages: Vec<Bytes>,
    /// How many requests a stream has. They take turns among the `messages`.
    pub(super) count: u32,
    /// The number of responses after which a stream is cancelled.
    pub(super) max_responses: Option<u32>,
    pub(super) attachment: Bytes,
    pub(super) metadata: Metadata,
    pub(super) timeout: Duration,
}

impl Request {
    /// The bytes that one call sends.
    pub(super) fn size(&self) -> usize {
        self.messages.iter().map(Bytes::len).cycle().take(self.count as usize).sum::<usize>() + self.attachment.len()
    }

    async fn unary(&self, channel: &Channel) -> Result<(), Status> {
        let mut options = CallOptions::default();
        options.attachment = self.attachment.clone().into();
        options.metadata = self.metadata.clone();
        options.deadline = Deadline::after(Instant::now(), self.timeout);
        let message = MessageBuf::copy_from_slice(&self.messages[0], self.name_len);
        channel.call(RawCall { method: self.method.clone(), message, options }).await.map(drop)
    }

    fn call<Req, Resp>(&self, channel: &Channel, request: Req) -> Call<Channel, Req, Resp> {
        let call = Call::new(channel.clone(), self.method.clone(), request);
        call.all_metadata(self.metadata.clone()).attachment(self.attachment.clone())
    }

    fn requests(&self) -> Streaming<Serialized> {
        let messages = self.messages.clone().into_iter().cycle().take(self.count as usize);
        Streaming::iter(messages.map(|message| Ok(Serialized(message))))
    }

    /// The channel's timeout limits the opening, and this one each message. A stream as a whole may take any time.
    async fn responses(&self, channel: &Channel) -> Result<Streaming<Serialized>, Status> {
        if self.streams == Some(Streams::Both) {
            return self.call::<_, Streaming<Serialized>>(channel, self.requests()).idle_timeout(self.timeout).await;
        }
        let request = Serialized(self.messages[0].clone());
        self.call::<_, Streaming<Serialized>>(channel, request).idle_timeout(self.timeout).await
    }
}

/// The calls of the ramp, or of the measurement.
pub(super) struct Phase {
    request: Rc<Request>,
    channels: Vec<Channel>,
    pub(super) timings: RefCell<Timings>,
    /// Ends the streams of responses that are still open.
    cut: Notify,
}

impl Phase {
    pub(super) fn new(request: &Rc<Request>, channels: &[Channel]) -> Rc<Self> {
        let (request, channels) = (request.clone(), channels.to_vec());
        Rc::new(Self { request, channels, timings: RefCell::default(), cut: Notify::new() })
    }

    async fn upload(&self, channel: &Channel, due: Instant) -> Result<(), Status> {
        let request = &self.request;
        let call = request.call::<_, Serialized>(channel, request.requests());
        call.deadline(Deadline::after(Instant::now(), request.timeout)).await?;
        self.timings.borrow_mut().on_upload(request.count, due, Instant::now());
        Ok(())
    }

    async fn download(&self, channel: &Channel, due: Instant) -> Result<(), Status> {
        let mut timeline = Timeline::due_at(due);
        let (end, result) = match select(pin!(self.cut.notified()), pin!(self.read(channel, &mut timeline))).await {
            Either::Left(_) => (End::Cut, Ok(())),
            Either::Right((Err(status), _)) if status.code() == Code::ERPCTIMEDOUT => (End::TimedOut, Err(status)),
            Either::Right((result, _)) => (End::Over, result),
        };
        self.timings.borrow_mut().on_end(&timeline, end, Instant::now());
        result
    }

    async fn read(&self, channel: &Channel, timeline: &mut Timeline) -> Result<(), Status> {
        let mut responses = self.request.responses(channel).await?.with_attachments();
        while self.request.max_responses != Some(timeline.messages)
            && let Some(response) = responses.next().await
        {
            response?;
            self.timings.borrow_mut().on_message(timeline, Instant::now());
        }
        Ok(())
    }
}

impl Calls for Rc<Phase> {
    async fn make(&self, index: u64, due: Instant) -> Result<(), Status> {
        let channel = &self.channels[index as usize % self.channels.len()];
        // The boxes keep the task of a unary call small.
        match self.request.streams {
            None => self.request.unary(channel).await,
            Some(Streams::Requests) => Box::pin(self.upload(channel, due)).await,
            Some(Streams::Responses | Streams::Both) => Box::pin(self.download(channel, due)).await,
        }
    }

    fn on_end(&self, unsent: impl Iterator<Item = Instant>, now: Instant) {
        if matches!(self.request.streams, Some(Streams::Responses | Streams::Both)) {
            unsent.for_each(|due| self.timings.borrow_mut().on_unsent(due, now));
            self.cut.notify_waiters();
        }
    }
}
