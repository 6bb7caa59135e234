//! The streams that a call offers, and the handler accepts.

use std::sync::Arc;

use ucrpc_transport::__private::Mutex;

use super::calls::Offered;
use super::core::{Owner, StreamCore, Streams};
use crate::call::{CallContext, ResponseParts, encode_success};
use crate::wire::stream::{INVALID_STREAM_ID, StreamConfig};
use crate::wire::{MessageBuf, StreamSettings};
use crate::{Code, Status};

/// The error text for an ordinary call of a method that is declared with `stream`.
pub(crate) const NEEDS_STREAM: &str = "this method needs a stream, and the call offers none";

/// The connection that a call came on. It carries the streams that the handler accepts.
pub(crate) struct StreamHost {
    pub(crate) streams: Arc<Streams>,
    pub(crate) offered: Arc<Offered>,
    pub(crate) accepted: Vec<Accepted>,
}

/// Takes the place of a [`StreamHost`] in a call that has offered no stream.
struct Pushed(Option<Accepted>);

/// A stream that a handler accepted, until the response has been sent. If there never is a response, because the
/// handler failed, panicked or was dropped, this ends the stream.
pub(crate) struct Accepted(Arc<StreamCore>);

impl Accepted {
    /// The response has been sent, so the stream may write.
    pub(crate) fn open(self) {
        self.0.open_gate();
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        if self.0.is_gated() {
            self.0.fail(Status::new(Code::ECLOSE, "the call that would open the stream failed"));
        }
    }
}

/// The response that opens the stream of a call that goes on after it. The call's end is then the stream's end.
pub(crate) struct Opening {
    /// The streams and their settings. `None` after the response was sent.
    unsent: Mutex<Option<(Vec<Accepted>, Option<StreamSettings>)>>,
    offered: Arc<Offered>,
    /// Makes an empty message with its required fields, without which brpc's clients would refuse it.
    message: fn() -> MessageBuf,
}

impl Opening {
    /// Sends the response, unless it was sent before.
    pub(crate) fn respond(&self, stream: &Arc<Owner>, parts: impl FnOnce() -> ResponseParts) -> Result<(), Status> {
        let Some((accepted, settings)) = self.unsent.lock().take() else { return Ok(()) };
        let (mut message, response) = ((self.message)(), ResponseParts { stream: settings, ..parts() });
        let Offered { client, correlation_id, signal, .. } = *self.offered;
        encode_success(&mut message, (&response, false), correlation_id, signal, &stream.0.table.limits)?;
        stream.0.respond(client, message.head().into_segments(&response.attachment))?;
        let _ = self.offered.opened.set(stream.clone());
        accepted.into_iter().for_each(Accepted::open);
        Ok(())
    }
}

impl CallContext {
    /// Takes the streams that the handler accepted. The caller opens them, or drops them to end them.
    pub(crate) fn take_accepted(&mut self) -> Vec<Accepted> {
        if let Some(Pushed(stream)) = self.carrier() {
            return stream.take().into_iter().collect();
        }
        self.carrier::<StreamHost>().map(|host| std::mem::take(&mut host.accepted)).unwrap_or_default()
    }

    /// Adds a [pushed](super::pushed) stream to the response.
    pub(crate) fn push_stream(&mut self, streams: &Arc<Streams>) -> Result<Arc<StreamCore>, Status> {
        if self.stream().is_some() || self.response.stream.is_some() {
            return Err(Status::new(Code::EREQUEST, "the call has a stream already"));
        }

        let stream = streams.push()?;
        self.response.stream = Some(stream.settings());
        self.set_carrier(Pushed(Some(Accepted(stream.clone()))));
        Ok(stream)
    }

    #[inline]
    pub(crate) fn pushes_stream(&mut self) -> bool {
        self.carrier::<Pushed>().is_some()
    }

    /// Accepts the first stream that the call offers, or all.
    ///
    /// brpc's client reads one id for each stream that it asked for, and does not check how many there are. So the
    /// response has the invalid id for each stream that is not accepted.
    pub(crate) fn accept_offered(&mut self, config: StreamConfig, all: bool) -> Result<Vec<Arc<StreamCore>>, Status> {
        let none = || Status::new(Code::EREQUEST, "the call offers no stream, or it was accepted before");
        let offered = self.stream().cloned().ok_or_else(none)?;
        let host = self.carrier::<StreamHost>().filter(|host| host.accepted.is_empty()).ok_or_else(none)?;
        let peer = |&stream_id: &i64| StreamSettings { stream_id, extra_stream_ids: Vec::new(), ..offered };
        let ids = std::iter::once(&offered.stream_id).chain(offered.extra_stream_ids.iter().filter(|_| all));
        let accepted =
            ids.map(|id| host.streams.open(config, 0, Some(&peer(id))).map(Accepted)).collect::<Result<Vec<_>, _>>()?;
        let own = |at: usize| accepted.get(at).map_or(INVALID_STREAM_ID, |stream| stream.0.id);
        let settings = StreamSettings {
            extra_stream_ids: (1..=offered.extra_stream_ids.len()).map(own).collect(),
            ..accepted[0].0.settings()
        };
        let streams = accepted.iter().map(|stream| stream.0.clone()).collect();
        host.accepted = accepted;
        self.response.stream = Some(settings);
        Ok(streams)
    }

    /// Accepts the first stream that the call offers, for a call that goes on after its response.
    pub(crate) fn accept_and_go_on(
        &mut self,
        message: fn() -> MessageBuf,
    ) -> Result<(Arc<StreamCore>, Opening), Status> {
        let none = || Status::new(Code::EREQUEST, NEEDS_STREAM);
        let host = self.carrier::<StreamHost>().ok_or_else(none)?;
        let (config, offered) = (host.streams.config.typed(), host.offered.clone());
        let stream = self.accept_offered(config, false)?.pop().ok_or_else(none)?;
        Ok((
            stream,
            Opening { unsent: Some((self.take_accepted(), self.response.stream.take())).into(), offered, message },
        ))
    }
}
