//! Calls as `POST /package.Service/Method`, with JSON or protobuf as the body.
//!
//! The authenticator, the conversions and the handler run on a dispatcher that serves calls. Most callers' connections are there already.

mod convert;

use std::{pin::pin, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    header::{self, HeaderValue},
    http::request::Parts,
};
use ucrpc_json::Dialect;
use ucrpc_rpc::{
    Code, GrpcCode, Status,
    call::{Reply, ResponseParts},
    codec::CompressType,
    server::{Calls, Monitor, NewCall},
};

use self::convert::{Converter, LENIENT, Schemas};
use crate::{
    call::{self, arriving::Arriving, headers},
    elsewhere, outcomes,
};

/// A response may have this many times the bytes of a request.
const RESPONSE_FACTOR: usize = 16;

/// The settings for calls with JSON.
#[derive(Clone)]
pub(crate) struct Json {
    pub(crate) is_on: bool,
    pub(crate) is_lenient: bool,
    pub(crate) max: usize,
    pub(crate) origins: Vec<String>,
    schemas: Arc<Schemas>,
}

impl Default for Json {
    fn default() -> Self {
        Self { is_on: false, is_lenient: false, max: 1 << 20, origins: Vec::new(), schemas: Arc::default() }
    }
}

/// Why a request fails.
struct Failure(StatusCode, Status);

/// gRPC's name and HTTP status for an error such as `Aborted`, which has no code of its own.
fn grpc_outcome(status: &Status) -> Option<(&'static str, u16)> {
    let number = status.metadata().get("grpc-status").filter(|_| status.code() == Code::EINTERNAL)?;
    outcomes::of_grpc(number.parse().ok()?)
}

fn http_status(code: Code) -> u16 {
    match code.kind() {
        _ if code == Code::EMSGSIZE => 413,
        GrpcCode::InvalidArgument => 400,
        GrpcCode::Unauthenticated => 401,
        GrpcCode::PermissionDenied => 403,
        GrpcCode::NotFound | GrpcCode::Unimplemented => 404,
        GrpcCode::AlreadyExists => 409,
        GrpcCode::ResourceExhausted | GrpcCode::Unavailable => 503,
        GrpcCode::DeadlineExceeded => 504,
        _ => 500,
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let http = grpc_outcome(&status).map_or(http_status(status.code()), |(_, http)| http);
        Self(StatusCode::from_u16(http).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), status)
    }
}

impl Failure {
    /// Counts a call that ends here, before its handler.
    fn counted(self, calls: &Calls) -> Self {
        Self(self.0, calls.refuse(self.1))
    }

    fn into_response(self) -> Response<Bytes> {
        let Self(http, status) = self;
        let text = match grpc_outcome(&status) {
            Some((name, _)) => format!("{}: {}\n", outcomes::in_words(name), status.message()),
            None => format!("{status}\n"),
        };
        let mut response = response("text/plain; charset=utf-8", text.into());
        *response.status_mut() = http;
        let headers = response.headers_mut();
        match http {
            StatusCode::METHOD_NOT_ALLOWED => headers.insert(header::ALLOW, HeaderValue::from_static("POST")),
            StatusCode::UNAUTHORIZED => headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            _ => None,
        };
        headers::write_error(&status, headers);
        response
    }
}

fn response(content_type: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    // The caller chooses some of the text. No browser may take it for a page with scripts.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

impl Json {
    /// Reads the schemas of the server's services, if that has not happened yet.
    pub(crate) fn prepared(&self, server: &Monitor) -> &Self {
        self.schemas.load(server);
        self
    }

    pub(crate) async fn answer<B>(&self, request: Request<B>, calls: &Calls) -> Response<Bytes>
    where
        B: Stream<Item = Result<Bytes, Status>>,
    {
        let (head, body) = request.into_parts();
        let has_origin = head.headers.contains_key(header::ORIGIN);
        let result = match head.method {
            _ if has_origin && self.allowed_origin(&head.headers).is_none() => {
                let text = "a web page may call this server only if Http::allow_origin names its origin";
                Err(Failure::from(Status::permission_denied(text)).counted(calls))
            }
            Method::POST => self.call(&head, body, calls).await,
            Method::OPTIONS if has_origin => Ok(preflight(&head.headers)),
            // Any web page can make a browser send a GET without an `Origin`.
            _ => Err(Failure(StatusCode::METHOD_NOT_ALLOWED, Status::new(Code::EREQUEST, "use POST to call a method"))),
        };
        self.finish(&head.headers, result, calls)
    }

    /// Refuses a call without reading it.
    pub(crate) fn turn_away(&self, request: &HeaderMap, status: Status, calls: &Calls) -> Response<Bytes> {
        self.finish(request, Err(Failure::from(status).counted(calls)), calls)
    }

    fn allowed_origin<'a>(&self, request: &'a HeaderMap) -> Option<&'a HeaderValue> {
        // Comparing it with `Host` would not do: after DNS rebinding they are equal.
        request.get(header::ORIGIN).filter(|origin| self.origins.iter().any(|allowed| allowed == *origin))
    }

    fn finish(&self, request: &HeaderMap, result: Result<Response<Bytes>, Failure>, calls: &Calls) -> Response<Bytes> {
        let mut response = result.unwrap_or_else(|failure| {
            let (head, text) = failure.into_response().into_parts();
            match call::counted(calls, text.clone(), text.len()) {
                Ok(text) => Response::from_parts(head, text),
                Err(status) => Failure::from(status).into_response(),
            }
        });
        if let Some(origin) = self.allowed_origin(request) {
            let headers = response.headers_mut();
            // With credentials, browsers do not take `*` for all names.
            let names = std::iter::once("*").chain(headers.keys().map(|name| name.as_str())).collect::<Vec<_>>();
            if let Ok(names) = HeaderValue::try_from(names.join(", ")) {
                headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, names);
            }
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
            headers.append(header::VARY, HeaderValue::from_static("origin"));
        }
        response
    }

    async fn call<B>(&self, head: &Parts, body: B, calls: &Calls) -> Result<Response<Bytes>, Failure>
    where
        B: Stream<Item = Result<Bytes, Status>>,
    {
        let format = format(&head.headers).map_err(|failure| failure.counted(calls))?;
        let mut heading = headers::heading("http", &head.headers).map_err(|status| calls.refuse(status))?;
        // A connection takes no more requests once its client can know that the server stops.
        heading.is_under_way = true;
        let (deadline, uri, accepting) = (heading.deadline, head.uri.clone(), calls.clone());
        let call = elsewhere::on(calls.dispatcher(), async move {
            let (service, method) = call::names(uri.path()).unwrap_or_default();
            accepting.accept(service, method, heading).await
        });
        let (call, mut arriving) = (call.await?, Arriving::at(calls));
        let converter = self.converter(&call, format).map_err(|failure| failure.counted(calls))?;
        let reading = calls.within(deadline, self.body(head, body, format, &mut arriving, calls));
        let body = reading.await.map_err(|status| calls.refuse(status))?;
        let exchange = Exchange { calls: calls.clone(), max_json: self.max, format, converter };
        Ok(elsewhere::on(calls.dispatcher(), exchange.run(call, body, arriving)).await?)
    }

    async fn body<B>(
        &self,
        head: &Parts,
        body: B,
        format: Format,
        arriving: &mut Arriving,
        calls: &Calls,
    ) -> Result<Bytes, Status>
    where
        B: Stream<Item = Result<Bytes, Status>>,
    {
        let most = max_message(calls);
        let limit = if matches!(format, Format::Json(_)) { most.min((self.max, "max_json")) } else { most };
        let body = read(&head.headers, body, arriving, limit).await?;
        if !self.is_lenient && head.uri.query().is_some_and(|query| !query.is_empty()) {
            let text = format!("the URL has a query, but fields belong in the body{LENIENT}");
            return Err(Status::new(Code::EREQUEST, text));
        }
        Ok(body)
    }

    fn converter(&self, call: &NewCall, format: Format) -> Result<Option<Converter>, Failure> {
        if call.descriptor().is_some_and(|method| method.client_streaming || method.server_streaming) {
            return Err(not_implemented("this method has a stream: call it over gRPC".to_owned()));
        }
        match format {
            Format::Binary(_) => Ok(None),
            Format::Json(dialect) => {
                let dialect = if self.is_lenient && dialect == Dialect::Brpc { Dialect::Lenient } else { dialect };
                self.schemas.converter(call, dialect).map(Some).map_err(not_implemented)
            }
        }
    }
}

/// A call whose body has arrived.
struct Exchange {
    calls: Calls,
    max_json: usize,
    format: Format,
    /// `None` if the bodies are protobuf.
    converter: Option<Converter>,
}

impl Exchange {
    async fn run(self, call: NewCall, body: Bytes, mut arriving: Arriving) -> Result<Response<Bytes>, Status> {
        let message = self.request(body).await.map_err(|status| self.calls.refuse(status))?;
        let is_mislabelled = matches!(self.format, Format::Binary(_)) && message.starts_with(b"{");
        let explain = |status: Status| match status.code() {
            Code::EREQUEST if is_mislabelled => {
                Status::new(Code::EREQUEST, format!("{}: send JSON as application/json", status.message()))
            }
            _ => status,
        };

        // From now on the message counts with its call.
        arriving.release();
        let (reply, delivery) = call.run_to_deliver(message, CompressType::None).await.map_err(explain)?;
        let Reply { result, mut context } = reply;
        let parts = std::mem::take(&mut context.response);
        drop(context);
        let message = result.map_err(explain)?.freeze();
        delivery.end(self.response(message, &parts).await)
    }

    async fn request(&self, body: Bytes) -> Result<Bytes, Status> {
        let Some(converter) = &self.converter else { return Ok(body) };
        let message = converter.request(body, &self.calls).await?;
        check_length("request", message.len(), max_message(&self.calls)).map(|()| message)
    }

    async fn response(self, mut body: Bytes, parts: &ResponseParts) -> Result<Response<Bytes>, Status> {
        call::refuse_attachment(parts)?;
        let len = body.len();
        if let Some(converter) = &self.converter {
            check_length("response", len, (self.max_json.saturating_mul(RESPONSE_FACTOR), "max_json"))?;
            // The message counts while it waits for its turn.
            body = converter.response(call::counted(&self.calls, body, len)?, &self.calls).await?;
        }
        let content_type = match self.format {
            Format::Binary(content_type) => content_type,
            Format::Json(Dialect::Protobuf) => "application/proto-json",
            Format::Json(_) => "application/json",
        };
        let mut response = response(content_type, call::counted(&self.calls, body.clone(), body.len())?);
        headers::write_metadata(&parts.metadata, response.headers_mut()).map_err(Status::internal)?;
        Ok(response)
    }
}

fn not_implemented(text: String) -> Failure {
    Failure(StatusCode::NOT_IMPLEMENTED, Status::unimplemented(text))
}

/// Lets a browser send its request.
fn preflight(request: &HeaderMap) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("POST"));
    if let Some(wanted) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    response
}

/// How both bodies of a call are encoded.
#[derive(Clone, Copy)]
enum Format {
    /// It is protobuf, under this content type.
    Binary(&'static str),
    Json(Dialect),
}

fn format(headers: &HeaderMap) -> Result<Format, Failure> {
    let unsupported = |text| Err(Failure(StatusCode::UNSUPPORTED_MEDIA_TYPE, Status::new(Code::EREQUEST, text)));
    if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return unsupported("send the body without a content-encoding");
    }
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()?.split(';').next());
    match &*kind.unwrap_or_default().trim().to_ascii_lowercase() {
        "application/proto" => Ok(Format::Binary("application/proto")),
        "application/x-protobuf" => Ok(Format::Binary("application/x-protobuf")),
        "application/protobuf" => Ok(Format::Binary("application/protobuf")),
        "application/proto-json" => Ok(Format::Json(Dialect::Protobuf)),
        kind if kind.starts_with("application/grpc") => unsupported("gRPC needs HTTP/2 and messages of protobuf"),
        // `curl -d` calls its body a form.
        _ => Ok(Format::Json(Dialect::Brpc)),
    }
}

/// A number of bytes, and the setting that raises it.
type Limit = (usize, &'static str);

fn max_message(calls: &Calls) -> Limit {
    (calls.max_message(), "max_message")
}

fn check_length(what: &str, len: usize, (max, setting): Limit) -> Result<(), Status> {
    if len <= max {
        return Ok(());
    }
    Err(Status::new(Code::EMSGSIZE, format!("the {what} has more than {max} bytes: raise the server's {setting}")))
}

async fn read<B>(headers: &HeaderMap, body: B, arriving: &mut Arriving, limit: Limit) -> Result<Bytes, Status>
where
    B: Stream<Item = Result<Bytes, Status>>,
{
    let claimed = headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
    check_length("request", claimed.unwrap_or(0), limit)?;
    let mut body = pin!(body);
    arriving.insist();
    while let Some(piece) = arriving.wait(body.next()).await?.transpose()? {
        check_length("request", arriving.len() + piece.len(), limit)?;
        arriving.push(&piece, claimed.unwrap_or(limit.0))?;
    }
    Ok(arriving.take())
}
