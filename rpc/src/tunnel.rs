//! The core's side of tonic's tunnel, which carries HTTP's requests and responses inside ucrpc's calls. `ucrpc-tonic` reaches this
//! file's items through `__private::tunnel`.
//!
//! `config` has HTTP/2's settings, `keepalive` its pings, `session` what a handler needs from its connection, and `latency` the metrics
//! of the calls inside. Its writers wait for the [credit](crate::mux::credit) of their connection.

pub(crate) mod config;
pub(crate) mod keepalive;
pub(crate) mod latency;
pub(crate) mod session;

use std::net::TcpStream;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
pub use ucrpc_transport::__private::TcpAddresses;
use ucrpc_transport::Dispatcher;

use crate::call::Peer;
use crate::client::ChannelBuilder;
pub use crate::client::open_stream::{Offer, announce, has_credit, offer};
use crate::server::ServerBuilder;
use crate::streaming::{StreamReader, StreamWriter};
pub use crate::tunnel::config::{Pings, TunnelConfig, UnreadLimit};
pub use crate::tunnel::session::{CallTimer, accept, connection_state, time_call};
use crate::wire::MessageBuf;
use crate::{IntoAddress, Server, Status};

/// Makes a channel dial its fastest transport at once, and not TCP first. The stream of an [`offer`] stays where its call was sent.
pub fn expect_streams(builder: ChannelBuilder) -> ChannelBuilder {
    builder.expect_streams()
}

/// Gives the channel's connections HTTP/2's flow control and keepalive, where their server has [`tunnel_server`]. All its streams must
/// use [`send_message`] and [`poll_message`].
pub fn tunnel_channel(builder: ChannelBuilder, config: TunnelConfig) -> ChannelBuilder {
    builder.tunnel(config)
}

/// The same for a server, which then also keeps all responses for a client that does not read. It must not be concurrent.
pub fn tunnel_server(builder: ServerBuilder, config: TunnelConfig) -> ServerBuilder {
    builder.tunnel(config)
}

/// A dispatcher of the server, for timers that need no runtime.
pub fn timers(server: &Server) -> Dispatcher {
    server.timers()
}

/// Polls for [`StreamReader::next`], and tells the peer at once if that has made room in the connection's window.
pub fn poll_message(reader: &mut StreamReader, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
    let polled = Pin::new(&mut *reader).poll_next(cx);
    if polled.is_ready() {
        reader.stream().review_credit();
    }
    polled
}

/// Drops the stream's unread messages and all later ones, so that they take no room from other streams. As in HTTP/2, their writer
/// still stops at the stream's window.
pub fn stop_reading(reader: &StreamReader) {
    reader.stream().stop_reading();
}

/// For tests of the reader's limit: lets the next message leave without credit, as that of a faulty writer would.
pub fn forge_pass(writer: &StreamWriter) {
    writer.stream().forge_pass();
}

/// Ready with the reason when the stream has ended, even if messages are unread. It shares one waker with the writer's sends.
pub fn poll_closed(writer: &StreamWriter, cx: &Context<'_>) -> Poll<Status> {
    writer.stream().poll_over(false, cx)
}

/// As [`StreamWriter::send`], but it keeps to a narrowed window, and a short message is framed where it is.
///
/// # Errors
///
/// As [`StreamWriter::send`].
pub async fn send_message(writer: &mut StreamWriter, message: MessageBuf) -> Result<(), Status> {
    writer.send_message(message).await
}

/// Lets the server [`adopt`] sockets, and binds no port. The scheme of `address` chooses the transports, and the rest is only shown.
pub fn adopting(builder: ServerBuilder, address: impl IntoAddress) -> ServerBuilder {
    builder.adopting(address)
}

/// Serves a socket as if the server had accepted it. Nothing may have been read from it.
///
/// # Errors
///
/// If the server is stopping or not [`adopting`], or if as many sockets wait as its backlog allows. The socket is closed then.
pub fn adopt(server: &Server, socket: TcpStream) -> ucrpc_transport::Result<()> {
    server.adopt(socket)
}

/// The addresses that the server has seen on the client's TCP socket, also if the connection has moved to shared memory. That closes
/// the socket, so a later client may have the same port.
pub fn tcp_addresses(peer: &Peer) -> Option<TcpAddresses> {
    ucrpc_transport::__private::tcp_addresses(peer.connection()?)
}

/// Lets a server [on a runtime](ServerBuilder::on_runtime) spin for its next request, as a caller does for its answer. Its
/// [wait policy](ServerBuilder::wait_policy), or else `UCRPC_WAIT`, must be the adaptive one.
pub fn wait_as_caller(builder: ServerBuilder) -> ServerBuilder {
    builder.wait_as_caller()
}
