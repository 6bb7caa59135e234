//! The limits of a server's calls, messages and streams.

use super::ServerBuilder;
use crate::wire::Limits;

impl ServerBuilder {
    /// Limits how many calls run at the same time. The server refuses further calls immediately, with
    /// [`ELIMIT`](crate::Code::ELIMIT). Default: 131,072. A waiting call takes about 1 kB in addition to its request.
    /// On a [concurrent](Self::concurrent) server, a call waits instead while handlers that compute or block hold the places.
    ///
    /// The default does not protect the first server that returns after an outage, which gets the calls of all. Set it to
    /// what the memory allows.
    pub fn max_concurrency(mut self, max: usize) -> Self {
        self.inner.admission.max_calls = max;
        self
    }

    /// Limits the memory of the requests whose calls are running: decompressed messages and attachments. The server
    /// refuses a call that would exceed it immediately, with [`ELIMIT`](crate::Code::ELIMIT). Default: 1 GiB. Without
    /// this limit, a few megabytes of compressed messages to waiting handlers could fill the memory.
    ///
    /// The responses that clients have not read yet have another limit of the same size. A connection may have as much as
    /// is left of it, so one alone has half. Beyond that, its handlers are not polled until the client has read more. If
    /// the client reads no response for 2 s, they go on, and it gets [`ELIMIT`](crate::Code::ELIMIT) instead of theirs.
    pub fn max_running_bytes(mut self, bytes: u64) -> Self {
        self.inner.admission.max_bytes = bytes;
        self
    }

    /// Limits how many calls of one method run at the same time, like [`Self::max_concurrency`]. Add its service first.
    pub fn max_method_concurrency(mut self, service: &str, method: &str, max: usize) -> Self {
        if let Some((service, id)) = self.find(service, method) {
            self.inner.admission.limit_method(service, id, max);
        }
        self
    }

    /// Leaves large attachments of this method's requests at the client until the handler calls
    /// [`receive_attachment`](crate::CallContext::receive_attachment), so that they come straight into its buffer. Add
    /// the service first.
    ///
    /// Handlers of the method must not use `attachment` and `take_attachment`, which need the bytes at once.
    ///
    /// This is not the default, because a handler that asks for its attachment late pays for another copy.
    ///
    /// Over TCP and shared memory, all later frames of a connection are behind such an attachment, and over UCX they are behind 48
    /// of them. So the server moves the attachment out of their way if its handler awaits something else first, or has not asked
    /// for it within 50 ms, or if the server cannot send responses without the client's flow-control messages. Over shared
    /// memory, the attachment then usually stays in the client's buffer, which costs nothing. Otherwise it goes into the server's
    /// pool, counts against the [`receive_quota`](ucrpc_transport::PoolConfig::receive_quota), and is copied once more.
    ///
    /// While that would fill more than three quarters of the quota, the connection waits for the handler, and so does the
    /// cancellation of its call. Only for the sake of flow control is the rest of the quota used. If that has no room either for 2 s,
    /// and the handler cannot start before responses have left, the attachment is dropped, and `receive_attachment` fails with [`Code::ELIMIT`](crate::Code::ELIMIT).
    pub fn attachments_on_demand(mut self, service: &str, method: &str) -> Self {
        if let Some((service, id)) = self.find(service, method) {
            self.inner.on_demand.insert((service, id));
        }
        self
    }

    /// Limits what clients may send. Default: [`Limits::DEFAULT`].
    pub fn limits(mut self, limits: Limits) -> Self {
        self.inner.limits = limits;
        self
    }

    /// Limits the length of a decompressed message, in bytes. Default: 64 MiB, the same as brpc's `max_body_size`.
    ///
    /// If strangers can call the service, lower this to what the service needs. Parsing 64 MiB of tiny fields occupies
    /// the dispatcher for a second. The memory of the decoded message counts against [`Self::max_running_bytes`].
    ///
    /// If this is more than the default, frames may be as long, so that no other setting is needed. It also limits the
    /// messages of a [`Streaming`](crate::Streaming), in both directions, but never below 16 MiB, which is their default.
    ///
    /// # Compressed requests
    ///
    /// If a request exceeds 64 KiB before or after decompression, a helper thread of its dispatcher decompresses it, so that only
    /// its own connection waits. Decoding the result still occupies the dispatcher, so such requests may take only half of its
    /// time. For example, if one took 100 ms to decode, the dispatcher serves only other calls for the next 100 ms.
    ///
    /// A [concurrent server](Self::concurrent) does both on its workers, and goes on reading the connection. It decompresses one
    /// such request on each core, but only as many as fit into half of `max_running_bytes` at the size of `max_message`.
    pub fn max_message(mut self, bytes: usize) -> Self {
        self.inner.max_message = bytes;
        self.inner.streaming.allow_messages(bytes);
        self
    }

    /// Sets the window of each [`Streaming`](crate::Streaming): how many bytes its writer may be ahead of its reader, plus one
    /// message. A stream moves at most one window in each round trip. 0 counts as 1. Default: 2 MiB, which grows up to 64 MiB over
    /// TCP while the reader keeps up with a long link. A window that either side has set does not grow.
    ///
    /// A larger window needs [the channel's setting](crate::client::ChannelBuilder::stream_window) too. The smaller of the two then
    /// applies in both directions, from one round trip after the first message. A window below the default limits only what this
    /// side writes. gRPC has its own windows, which `ucrpc-http` sets.
    ///
    /// Unread messages count against the [`receive_quota`](ucrpc_transport::PoolConfig::receive_quota). Except on `tcp://` and
    /// `unix://`, the connection's [`recv_window_bytes`](ucrpc_transport::ConnectionConfig::recv_window_bytes) also limits what is under way.
    pub fn stream_window(mut self, bytes: u64) -> Self {
        self.inner.streaming.offer_window(bytes);
        self
    }

    pub(crate) fn tunnel(mut self, config: crate::tunnel::config::TunnelConfig) -> Self {
        self.inner.tunnel = Some(config.into());
        self
    }

    /// Limits the open streams of each connection. Default: 10,000.
    ///
    /// The stream of a running call also counts as 8 KiB against [`Self::max_running_bytes`].
    pub fn max_streams(mut self, max: usize) -> Self {
        self.inner.max_streams = max;
        self
    }
}
