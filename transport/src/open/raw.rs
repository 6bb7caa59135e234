//! Opens a connection on its socket, or gives the socket to the application or to another dispatcher.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Address, FallbackReason,
    event::poller::Key,
    framing::Framer,
    link::{Link, core::ConnCore, tcp::TcpLink, tcp::answers::Answers},
    open::{Opened, Opening, Stage, Step, terms::Terms},
    proto::negotiate,
    shared::{
        dispatcher,
        info::{ConnectionInfo, PeerProcess, Transport},
        send::Numbering,
    },
    tcp::{Mode, ReadLimits, Reader, Stream},
};

/// A socket for the application or another dispatcher.
pub(crate) struct RawSocket {
    pub(crate) stream: Arc<Stream>,
    pub(crate) source: Key,
    /// Bytes that the handshake has read beyond its own.
    pub(crate) ahead: Bytes,
    pub(crate) info: ConnectionInfo,
    /// The dispatcher that gets it. `None` for the application.
    pub(crate) elsewhere: Option<Arc<dispatcher::Shared>>,
}

impl Opening {
    /// Whether the application gets the socket of this connection, if it stays on one. With TLS, a byte stream travels in frames.
    pub(super) fn gives_socket(&self, core: &ConnCore) -> bool {
        core.config.byte_stream && self.session().is_none()
    }

    /// Ends the opening, and gives its socket to the dispatcher `elsewhere`, or else to the application.
    pub(super) fn give_socket(
        &mut self,
        core: &ConnCore,
        elsewhere: Option<Arc<dispatcher::Shared>>,
        framer: Option<&dyn Framer>,
        terms: Option<Terms>,
        reason: Option<FallbackReason>,
    ) -> Step {
        self.stage = Stage::Done;
        let (Some(stream), Some(source)) = (self.stream.take(), self.source.take()) else { return Step::Wait };
        let info = self.stream_info(core, &stream, framer, terms, reason);
        let ahead = std::mem::take(&mut self.inbox).freeze();
        Step::Raw(Box::new(RawSocket { stream, source, ahead, info, elsewhere }))
    }

    pub(crate) fn open_stream(
        &mut self,
        core: &ConnCore,
        framer: Option<Arc<dyn Framer>>,
        terms: Option<Terms>,
        reason: Option<FallbackReason>,
    ) -> Step {
        let reason = self.fallback.clone().or(reason);
        self.faster_possible |= reason.as_ref().is_some_and(negotiate::may_pass);
        let elsewhere = core.elsewhere(framer.as_deref());
        if self.gives_socket(core) || elsewhere.is_some() {
            return self.give_socket(core, elsewhere, framer.as_deref(), terms, reason);
        }
        self.stage = Stage::Done;
        let (Some(stream), Some(source)) = (self.stream.take(), self.source.take()) else { return Step::Wait };
        let info = self.stream_info(core, &stream, framer.as_deref(), terms, reason);
        let native = framer.is_none();
        if !native {
            core.watch_by_kernel(&stream);
        }
        let peer = terms.map_or(Key { index: 0, generation: 0 }, |t| t.key);
        let numbering = Numbering::new(peer, terms.map(|t| t.credit));
        let limits = ReadLimits { max_head: core.config.max_head, max_message: core.config.max_message };
        let window = framer.as_ref().map(|framer| framer.window());
        let half_close = framer.as_ref().is_some_and(|framer| framer.allows_half_close()).then_some(false);
        let mut reader = Reader::new(framer.map_or(Mode::Native, Mode::Foreign), limits, &self.inbox);
        reader.expects_end = self.eof || self.peer_closed;
        let mut link = TcpLink::new(stream, source, reader, numbering, window);
        link.half_close = half_close;
        if !native && link.stream.is_tcp() {
            link.answers = Answers::new(core.config.keepalive, core.last_frame);
            if link.stream.tls().is_some() && !core.is_accepted {
                link.handshake_len = crate::ucx::bytes_sent(&*link.stream);
            }
        }
        core.report_within(link.window);
        let _ = core.shared.direct.set(link.half.clone());
        let peer_interval = terms.and_then(Terms::interval);
        let link = Link::Tcp(Box::new(link));
        Step::Open(Box::new(Opened { link, info, native, peer, peer_interval }))
    }

    /// Describes a connection over a stream socket.
    pub(crate) fn stream_info(
        &self,
        core: &ConnCore,
        stream: &Stream,
        framer: Option<&dyn Framer>,
        terms: Option<Terms>,
        fallback_reason: Option<FallbackReason>,
    ) -> ConnectionInfo {
        let (peer, local) = stream.addresses();
        ConnectionInfo {
            transport: match &self.address {
                _ if stream.is_tcp() => Transport::Tcp,
                Address::Mem(_) => Transport::Mem,
                _ => Transport::Unix,
            },
            fallback_reason,
            faster_possible: self.faster_possible,
            peer,
            process: PeerProcess::at(stream),
            local,
            max_message: terms.map_or(core.config.max_message, |t| t.max_message),
            max_head: terms.map_or(core.config.max_head, |t| t.max_head),
            framing: framer.map(Framer::name),
            tls: stream.tls().map(|session| session.info.clone()),
        }
    }
}
