//! The streams that a call offers, and the handler accepts.

use std::sync::Arc;

use super::calls::Offered;
use super::core::{Opener, Owner, StreamCore, Streams};
use crate::call::{CallContext, ResponseParts, encode_success};
use crate::wire::stream::{INVALID_STREAM_ID, StreamConfig};
use crate::wire::{MessageBuf, StreamSettings};
use crate::{Code, Status};

/// The connection that a call came on. It carries the streams that the handler accepts.
pub(crate) struct StreamHost {
    pub(crate) streams: Arc<Streams>,
    /// The limits of a method that is declared with `stream`.
    pub(crate) streaming: StreamConfig,
    pub(crate) offered: Arc<Offered>,
    pub(crate) accepted: Vec<Accepted>,
}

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

/// An accepted stream of a call that goes on after its response. The call's end is then the stream's end.
pub(crate) struct Opening {
    accepted: Vec<Accepted>,
    settings: Option<StreamSettings>,
    offered: Arc<Offered>,
}

impl Opening {
    /// Sends the response that opens the stream.
    pub(crate) fn respond(
        self,
        stream: &Arc<Owner>,
        mut message: MessageBuf,
        mut response: ResponseParts,
    ) -> Result<(), Status> {
        response.stream = self.settings;
        let Offered { client, correlation_id, signal, .. } = *self.offered;
        encode_success(&mut message, &response, correlation_id, signal, &stream.0.table.limits)?;
        stream.0.respond(client, message.head().into_segments(&response.attachment))?;
        let _ = self.offered.opened.set(stream.clone());
        self.accepted.into_iter().for_each(Accepted::open);
        Ok(())
    }
}

impl CallContext {
    /// Takes the streams that the handler accepted. The caller opens them, or drops them to end them.
    pub(crate) fn take_accepted(&mut self) -> Vec<Accepted> {
        self.carrier::<StreamHost>().map(|host| std::mem::take(&mut host.accepted)).unwrap_or_default()
    }

    /// Accepts the first stream that the call offers, or all.
    ///
    /// brpc's client reads one id for each stream that it asked for, and does not check how many there are. So the
    /// response has the invalid id for each stream that is not accepted.
    pub(crate) fn accept_offered(&mut self, config: StreamConfig, all: bool) -> Result<Vec<Arc<StreamCore>>, Status> {
        let none = || Status::new(Code::EREQUEST, "the call offers no stream, or it was accepted before");
        let offered = self.stream().cloned().ok_or_else(none)?;
        let host = self.carrier::<StreamHost>().filter(|host| host.accepted.is_empty()).ok_or_else(none)?;
        let mut peer = StreamSettings { extra_stream_ids: Vec::new(), ..offered };
        let first = Accepted(host.streams.open(config, Opener::Peer(&peer))?);
        let mut settings = first.0.settings();
        let mut accepted = vec![first];
        for &id in &offered.extra_stream_ids {
            if !all {
                settings.extra_stream_ids.push(INVALID_STREAM_ID);
                continue;
            }
            peer.stream_id = id;
            let stream = Accepted(host.streams.open(config, Opener::Peer(&peer))?);
            settings.extra_stream_ids.push(stream.0.id);
            accepted.push(stream);
        }
        let streams = accepted.iter().map(|stream| stream.0.clone()).collect();
        host.accepted = accepted;
        self.response.stream = Some(settings);
        Ok(streams)
    }

    /// Accepts the first stream that the call offers, for a call that goes on after its response.
    pub(crate) fn accept_and_go_on(&mut self) -> Result<(Arc<StreamCore>, Opening), Status> {
        let none = || Status::new(Code::EREQUEST, "this method needs a stream, and the call offers none");
        let host = self.carrier::<StreamHost>().ok_or_else(none)?;
        let (config, offered) = (host.streaming, host.offered.clone());
        let stream = self.accept_offered(config, false)?.pop().ok_or_else(none)?;
        Ok((stream, Opening { accepted: self.take_accepted(), settings: self.response.stream.take(), offered }))
    }
}
