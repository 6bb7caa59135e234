//! Configuring a channel for gRPC.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use ucrpc_rpc::{
    __private::{Interceptors, MAX_MESSAGE_SIZE},
    ClientInterceptor, Deadline, Place, Status,
};
use ucrpc_transport::{ConnectionConfig, Tls};

use super::{GrpcChannel, Inner, Link, Target, liveness::Keepalive};

/// Configures a [`GrpcChannel`].
#[must_use = "nothing happens before `connect` or `connect_lazy`"]
pub struct GrpcChannelBuilder {
    target: Result<Target, Status>,
    authority: Option<String>,
    keepalive: Option<Keepalive>,
    place: Option<Place>,
    transport: ConnectionConfig,
    timeout: Option<Duration>,
    max_message: usize,
    credentials: Option<Bytes>,
    trusts_network: bool,
    interceptors: Interceptors,
}

impl GrpcChannelBuilder {
    pub(super) fn new(target: Result<Target, Status>) -> Self {
        Self {
            target,
            authority: None,
            keepalive: None,
            place: None,
            transport: ConnectionConfig::default(),
            timeout: Some(Duration::from_secs(5)),
            max_message: MAX_MESSAGE_SIZE,
            credentials: None,
            trusts_network: false,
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

    /// Sets the `:authority` of the calls, by which a proxy chooses its virtual host. Default: the host and port of the
    /// address. The name in the server's certificate is a separate setting, [`Tls::expect`].
    pub fn authority(mut self, authority: impl Into<String>) -> Self {
        self.authority = Some(authority.into());
        self
    }

    /// Pings the server when calls are open and it has been silent for `interval`, which is at least 100 ms. If it then stays
    /// silent for `timeout`, the connection ends and its calls fail. The server must permit this: by default, gRPC's own
    /// servers end a connection that pings more often than every 5 minutes. Use it for streams that are quiet for long.
    ///
    /// Without this setting, the channel moves new calls to another connection when the server has ignored a call and a ping for
    /// about 15 s, if one can be opened. But calls that are running wait until their deadline.
    pub fn keepalive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.keepalive = Some(Keepalive { interval: interval.max(Duration::from_millis(100)), timeout });
        self
    }

    /// Configures the transport, for example TCP's keepalive and the time for connecting. It does not undo [`Self::tls`].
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

    /// Sends `authorization: Bearer <token>` with each call, instead of any such metadata. Beyond loopback, that needs TLS or
    /// [`Self::trust_network`].
    pub fn credentials(mut self, token: impl Into<Bytes>) -> Self {
        self.credentials = Some(token.into());
        self
    }

    /// Lets credentials travel without TLS to any address. Default: only to loopback, and to the networks of `UCRPC_TRUST`.
    pub fn trust_network(mut self, trust: bool) -> Self {
        self.trusts_network = trust;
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
    /// If the address or the authority is not valid, or the dispatchers cannot be started.
    pub fn connect_lazy(self) -> Result<GrpcChannel, Status> {
        let Self {
            target,
            authority,
            keepalive,
            place,
            transport,
            timeout,
            max_message,
            credentials,
            trusts_network,
            interceptors,
        } = self;
        let (target, dispatcher) = (target?, place.map_or_else(Place::channels, Ok)?.any().clone());
        let link = Arc::new(Link::new(target, authority, transport.for_calls(), keepalive, dispatcher)?);
        Ok(GrpcChannel(Arc::new(Inner {
            link,
            timeout,
            max_message,
            credentials: credentials.into(),
            trusts_network,
            interceptors,
        })))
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
        f.debug_struct("GrpcChannelBuilder").field("target", &self.target).finish_non_exhaustive()
    }
}
