//! Configuring a channel for gRPC.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use ucrpc_rpc::{ClientInterceptor, Deadline, Place, Status, client::Interceptors, codec::MAX_MESSAGE_SIZE};
use ucrpc_transport::{Address, ConnectionConfig, Tls};

use super::{GrpcChannel, Inner, Link};

/// Configures a [`GrpcChannel`].
#[must_use = "nothing happens before `connect` or `connect_lazy`"]
pub struct GrpcChannelBuilder {
    address: ucrpc_transport::Result<Address>,
    place: Option<Place>,
    transport: ConnectionConfig,
    timeout: Option<Duration>,
    max_message: usize,
    credentials: Option<Bytes>,
    interceptors: Interceptors,
}

impl GrpcChannelBuilder {
    pub(super) fn new(address: ucrpc_transport::Result<Address>) -> Self {
        Self {
            address,
            place: None,
            transport: ConnectionConfig::default(),
            timeout: Some(Duration::from_secs(5)),
            max_message: MAX_MESSAGE_SIZE,
            credentials: None,
            interceptors: Interceptors::default(),
        }
    }

    /// Runs the connection on one of these dispatchers. Default: those of [`Channel`](ucrpc_rpc::Channel)s.
    pub fn on(mut self, place: impl Into<Place>) -> Self {
        self.place = Some(place.into());
        self
    }

    /// Encrypts the connection, and checks the server's certificate.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.transport.tls = Some(tls);
        self
    }

    /// Configures the transport: keepalive, the time for connecting. It does not undo [`Self::tls`].
    pub fn transport(mut self, mut config: ConnectionConfig) -> Self {
        config.tls = config.tls.or(self.transport.tls);
        self.transport = config;
        self
    }

    /// Limits calls that have no deadline of their own. For a method with a stream, it limits only the wait for a
    /// connection. Default: 5 s.
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.timeout = timeout.into();
        self
    }

    /// Limits each message of the server, before and after decompression, in bytes. Default: 64 MiB.
    pub fn max_message(mut self, bytes: usize) -> Self {
        self.max_message = bytes;
        self
    }

    /// Sends `authorization: Bearer <token>` with each call, instead of any such metadata.
    pub fn credentials(mut self, token: impl Into<Bytes>) -> Self {
        self.credentials = Some(token.into());
        self
    }

    /// Adds an interceptor.
    pub fn interceptor(mut self, interceptor: impl ClientInterceptor) -> Self {
        self.interceptors.push(interceptor);
        self
    }

    /// Builds the channel. Its first call connects.
    ///
    /// # Errors
    ///
    /// If the address is not valid, or the dispatchers cannot be started.
    pub fn connect_lazy(self) -> Result<GrpcChannel, Status> {
        let Self { address, place, transport, timeout, max_message, credentials, interceptors } = self;
        let link = Link::new(address?, transport.for_calls(), place.map_or_else(Place::channels, Ok)?.any().clone())?;
        Ok(GrpcChannel(Arc::new(Inner { link, timeout, max_message, credentials: credentials.into(), interceptors })))
    }

    /// Builds the channel and opens its connection, within the channel's timeout.
    ///
    /// # Errors
    ///
    /// As [`Self::connect_lazy`], or why no connection could be opened.
    pub async fn connect(self) -> Result<GrpcChannel, Status> {
        let channel = self.connect_lazy()?;
        channel.within(channel.or_timeout(Deadline::NEVER), channel.0.link.open()).await?;
        Ok(channel)
    }
}

impl fmt::Debug for GrpcChannelBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcChannelBuilder").field("address", &self.address).finish_non_exhaustive()
    }
}
