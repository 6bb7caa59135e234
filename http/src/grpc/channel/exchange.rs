//! One call of a channel, on its stream. Dropping it cancels the call.

use bytes::Bytes;
use h2::client::ResponseFuture;
use hyper::StatusCode;
use tokio::sync::oneshot;
use ucrpc_rpc::{
    Code, Origin, Status,
    call::{CallStats, RawResponse},
    client::RawCall,
    streaming::RawRequests,
};

use super::{GrpcChannel, request};
use crate::{
    call::headers::read_metadata,
    grpc::{
        GrpcCode, is_grpc,
        messages::{self, Messages},
        status,
    },
    http2::broken,
};

/// How often a call is sent that servers refuse before they begin it.
const ATTEMPTS: u32 = 3;

pub(super) struct Exchange {
    state: State,
    /// The metadata so far.
    pub(super) response: RawResponse,
    /// The error of the requests' producer.
    producer: Option<oneshot::Receiver<Status>>,
    max_message: usize,
}

enum State {
    Sent(ResponseFuture),
    Reading(Box<Messages>),
    /// After so many bytes.
    Ended(u64),
}

fn bad(text: impl Into<String>) -> Status {
    Status::new(Code::ERESPONSE, text.into())
}

impl Exchange {
    /// Sends a call. Unless it has `requests`, this also waits for the server's headers.
    pub(super) async fn open(
        channel: &GrpcChannel,
        RawCall { method, message, options }: RawCall,
        requests: Option<RawRequests>,
        stats: &mut CallStats,
    ) -> Result<Self, Status> {
        let (inner, is_gzip) = (&*channel.0, request::check(&options)?);
        let message = messages::frame(message, is_gzip && requests.is_none())?;
        loop {
            let mut open = channel.within(channel.or_timeout(options.deadline), inner.link.open()).await?;
            (stats.retries, stats.attempts) = (stats.attempts, stats.attempts + 1);
            let head = request::head(inner, &method, &options)?;
            let (response, mut stream) = match open.send_request(head, false) {
                Err(_) if stats.attempts < ATTEMPTS => continue,
                sent => sent.map_err(broken)?,
            };
            let (state, max_message) = (State::Sent(response), inner.max_message);
            let mut exchange = Self { state, response: RawResponse::default(), producer: None, max_message };
            if let Some(requests) = requests {
                exchange.producer = Some(request::send_all(&inner.link.dispatcher, stream, requests, is_gzip));
                return Ok(exchange);
            }
            stats.bytes_sent += message.len() as u64;
            // If this fails, the response says why.
            let _ = messages::send(&mut stream, message.pieces().to_vec(), true);
            let is_refusal = |status: &Status| (status.code(), status.origin()) == (Code::ELOGOFF, Origin::Server);
            match exchange.headers().await {
                Err(status) if is_refusal(&status) && stats.attempts < ATTEMPTS => {}
                result => return result.map(|()| exchange),
            }
        }
    }

    /// Waits for the server's headers, unless they have come.
    async fn headers(&mut self) -> Result<(), Status> {
        let State::Sent(response) = &mut self.state else { return Ok(()) };
        let (head, body) = response.await.map_err(broken)?.into_parts();
        self.state = match status::read(&head.headers) {
            Some(end) => end.map(|()| State::Ended(0))?,
            None if head.status != StatusCode::OK || !is_grpc(&head.headers) => return Err(not_grpc(head.status)),
            None => {
                let encoding = messages::encoding(&head.headers).map_err(|status| bad(status.message()))?;
                State::Reading(Box::new(Messages::new(body, encoding, self.max_message)))
            }
        };
        read_metadata(&head.headers, &mut self.response.metadata).map_err(bad)
    }

    /// The next message. `None` only if the server has said that the call succeeded.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let next = self.read().await;
        next.map_err(|status| self.producer.as_mut().and_then(|failed| failed.try_recv().ok()).unwrap_or(status))
    }

    async fn read(&mut self) -> Result<Option<Bytes>, Status> {
        self.headers().await?;
        let State::Reading(messages) = &mut self.state else { return Ok(None) };
        if let Some(message) = messages.next().await? {
            return Ok(Some(message));
        }
        let trailers = messages.stream.trailers().await.map_err(broken)?.unwrap_or_default();
        self.state = State::Ended(messages.received);
        status::read(&trailers).ok_or_else(|| bad("the response ends without a grpc-status"))??;
        read_metadata(&trailers, &mut self.response.metadata).map(|()| None).map_err(bad)
    }

    /// The response of a method that returns one message. Its metadata are the headers and the trailers.
    pub(super) async fn only(mut self, stats: &mut CallStats) -> Result<RawResponse, Status> {
        let (Some(message), None, State::Ended(bytes)) = (self.next().await?, self.next().await?, &self.state) else {
            return Err(bad("the server did not send exactly one message"));
        };
        (self.response.message, stats.bytes_received) = (message, *bytes);
        Ok(self.response)
    }
}

/// The answer of a proxy, or of a server that does not know gRPC. All gRPC clients use these codes for it.
fn not_grpc(http: StatusCode) -> Status {
    let code = match http.as_u16() {
        400 => GrpcCode::Internal,
        401 => GrpcCode::Unauthenticated,
        403 => GrpcCode::PermissionDenied,
        404 => GrpcCode::Unimplemented,
        429 | 502..=504 => GrpcCode::Unavailable,
        _ => GrpcCode::Unknown,
    };
    code.status(format!("the answer is HTTP {http}, and not gRPC")).with_origin(Origin::Connection)
}
