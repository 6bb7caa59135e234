//! [`Http`] with its options, and the limits that HTTP/1 and HTTP/2 share.

use std::{sync::Arc, time::Duration};

#[cfg(feature = "json")]
use crate::json;
use crate::{
    connections::Connections,
    metrics::Latest,
    pages::{self, Alive},
};
#[cfg(feature = "grpc")]
use crate::{grpc, http2};

/// The longest headers of a request, bytes.
pub(crate) const HEADERS: usize = 16 << 10;

/// How long a client may take to receive its last answer when the server stops.
pub(crate) const LAST_ANSWER: Duration = Duration::from_secs(1);

/// HTTP for a server: see [`ServerBuilder::protocol`](ucrpc_rpc::server::ServerBuilder::protocol).
pub struct Http {
    pub(crate) connections: Arc<Connections>,
    pub(crate) latest: Arc<Latest>,
    pub(crate) alive: Arc<Alive>,
    pub(crate) max_connections: usize,
    pub(crate) has_pages: bool,
    pub(crate) channels: pages::Channels,
    #[cfg(feature = "grpc")]
    pub(crate) has_grpc: bool,
    #[cfg(feature = "grpc")]
    pub(crate) reflection: Option<Arc<grpc::Reflection>>,
    #[cfg(feature = "grpc")]
    pub(crate) http2: http2::Limits,
    #[cfg(feature = "json")]
    pub(crate) json: json::Json,
}

impl Default for Http {
    fn default() -> Self {
        Self {
            connections: Arc::default(),
            latest: Arc::default(),
            alive: Arc::default(),
            max_connections: 1024,
            has_pages: false,
            channels: Arc::default(),
            #[cfg(feature = "grpc")]
            has_grpc: false,
            #[cfg(feature = "grpc")]
            reflection: None,
            #[cfg(feature = "grpc")]
            http2: http2::Limits::default(),
            #[cfg(feature = "json")]
            json: json::Json::default(),
        }
    }
}

impl Http {
    /// Health checks and metrics.
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the open HTTP/1 connections. Default: 1024. Each takes at most 150 KB, and usually 20 KB.
    ///
    /// At the limit, a new connection replaces the one that has been idle longest. If none is idle, it replaces an upload that
    /// has sent less than 16 KiB in 10 s, which gets 503. If there is no such upload either, the new connection gets a single
    /// response: the page that it asks for, or 503 for a call. Running calls are never ended.
    ///
    /// An idle HTTP/1 connection stays open for 620 s, so that a proxy closes it first. When the server stops, a connection
    /// that has made calls gets 1 s to begin one more, and is closed after that response. haproxy's `option httpchk` works with
    /// and without the path `/health`.
    #[must_use]
    pub fn max_connections(mut self, max: usize) -> Self {
        self.max_connections = max.max(1);
        self
    }

    /// Shows the servers of a channel in the metrics and on [the page](Self::pages) `/servers`, under this name. The channel stays open as long as the server.
    #[must_use]
    pub fn channel(mut self, name: impl Into<String>, channel: &ucrpc_rpc::Channel) -> Self {
        Arc::make_mut(&mut self.channels).push((name.into(), channel.clone()));
        self
    }

    /// Adds the program's own metrics to `/metrics`. For each scrape, `write` gets an empty string, and fills it in the text format
    /// of Prometheus. Each call of this method adds another such function.
    ///
    /// ```
    /// use prometheus::{IntCounter, Registry, TextEncoder};
    ///
    /// let (registry, orders) = (Registry::new(), IntCounter::new("shop_orders_total", "Orders that were placed.")?);
    /// registry.register(Box::new(orders.clone()))?;
    /// let http = ucrpc_http::Http::new().metrics(move |text| {
    ///     TextEncoder::new().encode_utf8(&registry.gather(), text).expect("the registry has checked its metrics");
    /// });
    /// # Ok::<(), prometheus::Error>(())
    /// ```
    ///
    /// `write` runs on a dispatcher, so it must not block. Scrapes within 100 ms share one text. If `write` panics, that text
    /// lacks only its metrics.
    ///
    /// The text is not checked, and Prometheus refuses the whole page for one invalid line. Names that begin with `ucrpc_` or
    /// `process_` are taken. Everybody can read `/metrics`. `/vars` and `/brpc_metrics` do not show these metrics.
    #[must_use]
    pub fn metrics(self, write: impl Fn(&mut String) + Send + 'static) -> Self {
        self.latest.add_appendix(Box::new(write));
        self
    }

    /// Serves the status pages to clients on this host, without credentials. They name the server's clients and the servers of its
    /// channels. Default: no.
    ///
    /// All clients of a reverse proxy on this host look local unless it adds `X-Forwarded-For`, and so may those of a service mesh.
    #[must_use]
    pub fn pages(mut self, pages: bool) -> Self {
        self.has_pages = pages;
        self
    }
}

#[cfg(feature = "grpc")]
impl Http {
    /// Lets gRPC clients call the services and `grpc.health.v1.Health`. Pages and JSON then work over HTTP/2,
    /// too. Default: no.
    ///
    /// If a service does not declare its methods, as in a gateway, they are treated as unary.
    ///
    /// - **Metadata.** It omits `content-type`, `user-agent` and most of `grpc-*`. In keys, gRPC allows letters, digits,
    ///   `-`, `_` and `.`. A key such as `a+b` is sent with a warning in the log, but is left out for `grpcio` and other clients
    ///   on gRPC's C core, which would fail the call.
    /// - **Errors.** The text of a status is truncated to 4 KiB, or further if all trailers would exceed the 8 KiB that clients accept.
    ///   `cx.response.metadata` is not sent if the handler fails.
    /// - **Health checks.** `grpc.health.v1.Health` reports what `Server::set_ready` has set, and needs no credentials. Only its
    ///   method `List` has to pass the authenticator.
    /// - **Shutdown.** The server sends GOAWAY, and running calls get the grace period. For 5 s it also accepts calls that were
    ///   in flight when it sent the GOAWAY. Later ones are refused in a way that lets clients retry them elsewhere.
    /// - **Unix sockets and lists of addresses.** For these, `grpcio` sends an `:authority` that is not a valid host name, and
    ///   the server accepts it. But if a proxy forwards that value with HPACK's Huffman encoding, the call is reset with
    ///   `PROTOCOL_ERROR`. In that case, set the client's option `grpc.default_authority` to `localhost`.
    ///
    /// # Limits
    ///
    /// These apply in addition to [`Self::stream_window`], [`Self::connection_window`] and [`Self::max_concurrent_streams`].
    ///
    /// | what | limit |
    /// |---|---|
    /// | A protobuf message | It may be as large as the server's `max_message`, 64 MiB by default. Most gRPC clients accept only 4 MiB unless you configure them. |
    /// | Headers, partial requests, request data that handlers have not read, and unread responses | They count against the server's `max_running_bytes`, except for 4 KiB of each of these in a call, and the last frames of each connection. A header counts with about 200 bytes more than its text. A call that exceeds the limit fails with `ELIMIT`. |
    /// | A request that is incomplete | It must grow by 16 KiB every 30 s. A stream of requests may be quiet for any time, except within a message of more than 4 KiB. |
    /// | Headers | They may have 16 KiB. Longer ones fail their call with "resource exhausted", and from 256 KiB on with HTTP 431. Beyond 1 MiB they end the connection, and the log says so. |
    /// | Cancelled calls | There may be any number. The server reads 16 KiB of small frames at a time, and stops reading from a client that does not read. |
    /// | An idle HTTP/2 connection | It gets GOAWAY after 5 minutes. Clients may ping as often as they like. |
    #[must_use]
    pub fn grpc(mut self, grpc: bool) -> Self {
        self.has_grpc = grpc;
        self
    }

    /// Lets gRPC clients read the schemas of the services, as `grpcurl` does. They must pass the server's
    /// authenticator; interceptors do not see them. This needs [`Self::grpc`], and `descriptors(true)` in `build.rs`.
    /// Default: no.
    ///
    /// Versions v1 and v1alpha return the schemas, without comments and custom options.
    #[must_use]
    pub fn reflection(mut self, reflection: bool) -> Self {
        self.reflection = reflection.then(Arc::default);
        self
    }

    /// Limits the calls that one HTTP/2 connection has open at a time. Clients let further ones wait. Default: 256.
    #[must_use]
    pub fn max_concurrent_streams(mut self, max: u32) -> Self {
        self.http2.streams = Some(max);
        self
    }

    /// Limits how many bytes a client may send on an HTTP/2 stream before the server reads them. It is at least 16 KiB.
    /// Default: 1 MiB, or a 512th of the server's `max_running_bytes` if that is less.
    ///
    /// When the window is full, the client waits, however small its messages are.
    #[must_use]
    pub fn stream_window(mut self, bytes: u32) -> Self {
        self.http2.stream_window = Some(bytes);
        self
    }

    /// Limits the same for all streams of a connection together. When they reach it, the connection's other calls wait. It is
    /// at least 64 KiB. Default: 4 MiB, or four [stream windows](Self::stream_window) if that is more.
    ///
    /// With the defaults, four full streams therefore hold up the other calls of their connection. Raise it if a proxy mixes many
    /// uploads to slow handlers.
    #[must_use]
    pub fn connection_window(mut self, bytes: u32) -> Self {
        self.http2.connection_window = Some(bytes);
        self
    }
}

#[cfg(feature = "json")]
impl Http {
    /// Lets `POST /package.Service/Method` call a method, with JSON or protobuf as the body. JSON needs
    /// `descriptors(true)` in `build.rs`. Default: no.
    ///
    /// # Encodings
    ///
    /// The request's content type selects the encoding of both bodies. `application/proto`, `application/protobuf` and
    /// `application/x-protobuf` mean binary protobuf, and `application/proto-json` means protobuf's canonical JSON. Any further type
    /// means JSON as in brpc.
    ///
    /// A request gets 400 if it has an unknown field, a key twice, or a query in its URL, because the method would run with other
    /// arguments than the caller has written. [`Self::lenient_json`] changes that.
    ///
    /// | type | JSON |
    /// |---|---|
    /// | integers | A request may have a number or a string in any notation, such as `1e18` or `"100.0"`. It must be whole, and is read exactly. |
    /// | enums | They are written by name. A request may also have the number. |
    /// | `bytes` | They are base64. A request may use the URL alphabet, leave out the padding, and have line breaks. |
    /// | maps | A response has an object. As in brpc, a request may also have a list of objects with `key` and `value`, and may give a `repeated` field of such pairs as an object. |
    /// | well-known types | `Timestamp` and the others have their canonical form, unlike in brpc. An invalid time, such as one whose nanoseconds are out of range, is written in normalised form. |
    /// | `Any` | Its type must be in the schema of one of the server's services. |
    ///
    /// # Limits
    ///
    /// JSON shares the limits of gRPC, and also has these:
    ///
    /// | what | limit |
    /// |---|---|
    /// | A request in JSON | It may be as large as `Http::max_json`, 1 MiB by default, and nested 60 levels deep. It may also nest only 100 messages, so a `Struct` can have 33 levels. |
    /// | Its response | The message may be 16 times as large as `max_json`. It counts against `max_running_bytes` until it is converted, and its JSON counts until the client has read it. |
    /// | Conversions | They run on the call's dispatcher. A concurrent server converts messages above 32 KiB on its workers, at most one for each core. Health checks on a connection of their own wait for neither. |
    /// | Headers | They may have 16 KiB and 512 entries. More get 431. |
    /// | Slow clients | A request's headers may take 10 s from their first byte. A client may take 10 s to receive 64 KiB. |
    /// | A client that closes its sending half, as `nc` does | It looks like one that has gone, so its handler is dropped once it has run for 1 s. |
    #[must_use]
    pub fn json(mut self, json: bool) -> Self {
        self.json.is_on = json;
        self
    }

    /// Ignores what brpc ignores: a query in the URL, unknown fields, unknown values of enums, and all but the last value of a
    /// repeated key. Canonical JSON still refuses all but the query. Default: no.
    ///
    /// A call with a misspelt field then runs as if the caller had left that field out.
    #[must_use]
    pub fn lenient_json(mut self, lenient: bool) -> Self {
        self.json.is_lenient = lenient;
        self
    }

    /// Limits a request in JSON, in bytes. The message of its response may have 16 times as many. Default: 1 MiB.
    #[must_use]
    pub fn max_json(mut self, bytes: usize) -> Self {
        self.json.max = bytes;
        self
    }

    /// Lets the web pages of an origin, such as `https://ui.prod`, make calls with JSON. All others get 403. May be
    /// called several times.
    ///
    /// Its pages may send cookies, as with `credentials: "include"`.
    #[must_use]
    pub fn allow_origin(mut self, origin: impl AsRef<str>) -> Self {
        // As browsers write it.
        self.json.origins.push(origin.as_ref().trim_end_matches('/').to_ascii_lowercase());
        self
    }
}

impl std::fmt::Debug for Http {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { max_connections, has_pages, .. } = self;
        f.debug_struct("Http").field("max_connections", max_connections).field("has_pages", has_pages).finish()
    }
}
