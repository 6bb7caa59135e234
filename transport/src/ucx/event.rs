//! The events that a worker reports to its driver.

use std::{fmt, net::SocketAddr, ops::Deref};

use bytes::Bytes;

use super::{ConnRequest, EndpointId, Rendezvous};
use crate::{buffer::RecvBuf, error::Error};

/// Headers up to this length, in bytes, are stored in the event itself. Our own frame header has at most 32 bytes, and
/// Curve's has 16. Every byte here is copied four times on an event's way.
const INLINE_HEADER: usize = 38;

/// An AM header, copied from UCX's memory.
pub(crate) struct SmallHeader(Repr);

enum Repr {
    Inline { len: u8, bytes: [u8; INLINE_HEADER] },
    Heap(Box<[u8]>),
}

impl SmallHeader {
    #[inline]
    pub(super) fn copy_of(header: &[u8]) -> Self {
        if header.len() > INLINE_HEADER {
            return Self(Repr::Heap(header.into()));
        }
        let mut bytes = [0; INLINE_HEADER];
        bytes[..header.len()].copy_from_slice(header);
        Self(Repr::Inline { len: header.len() as u8, bytes })
    }
}

impl Deref for SmallHeader {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Repr::Heap(bytes) => bytes,
        }
    }
}

impl fmt::Debug for SmallHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SmallHeader").field(&&**self).finish()
    }
}

/// An event of a worker.
#[derive(Debug)]
pub(crate) enum Event {
    /// A complete message.
    Message {
        /// The header, at most [`super::MAX_AM_HEADER`] bytes.
        header: SmallHeader,
        /// The payload: a copy, or UCX's own memory.
        data: Bytes,
        /// The endpoint that the message arrived on. Known only for endpoints of UCX's connection manager that are
        /// still open.
        from: Option<EndpointId>,
    },
    /// A message whose payload is still at the peer.
    Announced {
        /// As in `Message`.
        header: SmallHeader,
        /// The payload to fetch or refuse.
        rndv: Rendezvous,
        /// As in `Message`.
        from: Option<EndpointId>,
    },
    /// The end of a send that returned [`super::Sent::Pending`].
    SendDone {
        /// The caller's token.
        token: u64,
        /// The result. Success means that the payload's memory can be reused, not that the peer's application has
        /// received it.
        result: Result<(), Error>,
    },
    /// The end of a fetch.
    FetchDone {
        /// The caller's token.
        token: u64,
        /// The target buffer. Its content is arbitrary after an error.
        buf: RecvBuf,
        /// The result.
        result: Result<(), Error>,
    },
    /// The end of a fetch into a window, which has been dropped.
    WindowDone {
        /// The caller's token.
        token: u64,
        /// The result.
        result: Result<(), Error>,
    },
    /// An endpoint has failed. It stays open, and its id valid, until it is closed.
    EndpointFailed {
        /// The endpoint.
        ep: EndpointId,
        /// The reason.
        error: Error,
    },
    /// A client wants to connect through UCX's connection manager.
    ConnRequest {
        /// Index of the listener.
        listener: usize,
        /// The request. Accept or reject it; dropping it rejects it.
        request: ConnRequest,
        /// The client's address, if UCX knows it.
        client_addr: Option<SocketAddr>,
    },
}
