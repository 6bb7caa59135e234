//! Calls as `POST /package.Service/Method`, with JSON or protobuf as the body.
//!
//! All of this runs on the background dispatcher. Only the authenticator and the handler run on one that serves calls.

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
    Code, Status,
    call::Reply,
    codec::CompressType,
    server::{Calls, Monitor},
};

use self::convert::Schemas;
use crate::call::{self, arriving::Arriving, codes, headers};

/// A response may have this many times the bytes of a request.
const RESPONSE_FACTOR: usize = 16;

/// The settings for calls with JSON.
#[derive(Clone)]
pub(crate) struct Json {
    pub(crate) is_on: bool,
    pub(crate) max: usize,
    pub(crate) origins: Vec<String>,
    schemas: Arc<Schemas>,
}

impl Default for Json {
    fn default() -> Self {
        Self { is_on: false, max: 1 << 20, origins: Vec::new(), schemas: Arc::default() }
    }
}

/// Why a request fails.
struct Failure(StatusCode, Status);

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self(StatusCode::from_u16(codes::row(status.code()).1).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), status)
    }
}

impl Failure {
    fn into_response(self) -> Response<Bytes> {
        let Self(http, status) = self;
        let mut response = response("text/plain; charset=utf-8", format!("{status}\n").into());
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
        let origin = head.headers.get(header::ORIGIN);
        // Comparing it with `Host` would not do: after DNS rebinding they are equal.
        if origin.is_some_and(|origin| !self.origins.iter().any(|allowed| allowed == origin)) {
            let text = "a web page may call this server only if Http::allow_origin names its origin";
            return Failure::from(Status::permission_denied(text)).into_response();
        }
        let result = match head.method {
            Method::POST => self.call(&head, body, calls).await,
            Method::OPTIONS if origin.is_some() => Ok(preflight(&head.headers)),
            // Any web page can make a browser send a GET without an `Origin`.
            _ => Err(Failure(StatusCode::METHOD_NOT_ALLOWED, Status::new(Code::EREQUEST, "use POST to call a method"))),
        };
        let mut response = result.unwrap_or_else(Failure::into_response);
        let body = std::mem::take(response.body_mut());
        match call::counted(calls, body.clone(), body.len()) {
            Ok(body) => *response.body_mut() = body,
            Err(status) => response = Failure::from(status).into_response(),
        }
        if let Some(origin) = origin {
            let headers = response.headers_mut();
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
            headers.append(header::VARY, HeaderValue::from_static("origin"));
        }
        response
    }

    async fn call<B>(&self, head: &Parts, body: B, calls: &Calls) -> Result<Response<Bytes>, Failure>
    where
        B: Stream<Item = Result<Bytes, Status>>,
    {
        let (content_type, dialect) = format(&head.headers)?;
        let heading = headers::heading("http", &head.headers)?;
        let (deadline, uri, accepting) = (heading.deadline, head.uri.clone(), calls.clone());
        let call = call::on(calls.dispatcher(), async move {
            let (service, method) = call::names(uri.path()).unwrap_or_default();
            accepting.accept(service, method, heading).await
        });
        let call = call.await?;
        if call.descriptor().is_some_and(|method| method.client_streaming || method.server_streaming) {
            return Err(not_implemented("this method has a stream: call it over gRPC".to_owned()));
        }
        let json =
            dialect.map(|dialect| self.schemas.converter(&call, dialect)).transpose().map_err(not_implemented)?;
        let most = (calls.max_message(), "max_message");
        let limit = if json.is_some() { most.min((self.max, "max_json")) } else { most };
        let mut arriving = Arriving::at(calls);
        let mut message = calls.within(deadline, read(&head.headers, body, &mut arriving, limit)).await?;
        if let Some(json) = &json {
            message = json.request(message).await?.message.into();
            check_length("request", message.len(), most)?;
        }
        let running = call::on(calls.dispatcher(), async move {
            // From now on the message counts with its call.
            arriving.release();
            let Reply { result, mut context } = call.run(message, CompressType::None).await?;
            Ok((result?, std::mem::take(&mut context.response)))
        });
        let (message, parts) = running.await?;
        call::refuse_attachment(&parts)?;
        let mut body = message.freeze();
        if let Some(json) = &json {
            check_length("response", body.len(), (self.max.saturating_mul(RESPONSE_FACTOR), "max_json"))?;
            body = json.response(body).await?;
        }
        let mut response = response(content_type, body);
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

/// The type of the response, and how both bodies map to messages. `None` means that they are protobuf.
fn format(headers: &HeaderMap) -> Result<(&'static str, Option<Dialect>), Failure> {
    let unsupported = |text| Err(Failure(StatusCode::UNSUPPORTED_MEDIA_TYPE, Status::new(Code::EREQUEST, text)));
    if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return unsupported("send the body without a content-encoding");
    }
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()?.split(';').next());
    match &*kind.unwrap_or_default().trim().to_ascii_lowercase() {
        "application/proto" => Ok(("application/proto", None)),
        "application/x-protobuf" => Ok(("application/x-protobuf", None)),
        "application/proto-json" => Ok(("application/proto-json", Some(Dialect::Protobuf))),
        kind if kind.starts_with("application/grpc") => unsupported("gRPC needs HTTP/2 and messages of protobuf"),
        // `curl -d` calls its body a form.
        _ => Ok(("application/json", Some(Dialect::Brpc))),
    }
}

/// A number of bytes, and the setting that raises it.
type Limit = (usize, &'static str);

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
    while let Some(piece) = arriving.wait(body.next()).await?.transpose()? {
        check_length("request", arriving.len() + piece.len(), limit)?;
        arriving.push(&piece, claimed.unwrap_or(limit.0))?;
    }
    Ok(arriving.take())
}
