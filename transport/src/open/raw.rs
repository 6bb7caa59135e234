//! Sockets that leave their dispatcher. The application gets those of byte streams that do not run over UCX.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Address, FallbackReason,
    event::poller::Key,
    framing::Framer,
    link::core::ConnCore,
    open::{Opening, terms::Terms},
    shared::{
        dispatcher,
        info::{ConnectionInfo, PeerProcess, Transport},
    },
    tcp::Stream,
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
            transport: match (stream, &self.address) {
                (Stream::Tcp(_), _) => Transport::Tcp,
                (Stream::Unix(_), Address::Mem(_)) => Transport::Mem,
                (Stream::Unix(_), _) => Transport::Unix,
            },
            fallback_reason,
            faster_possible: self.faster_possible,
            peer,
            process: PeerProcess::at(stream),
            local,
            max_message: terms.map_or(core.config.max_message, |t| t.max_message),
            max_head: terms.map_or(core.config.max_head, |t| t.max_head),
            framing: framer.map(Framer::name),
        }
    }
}
