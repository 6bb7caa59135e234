//! Serves one call of gRPC. The server's metrics count each call of a service once, however it ends.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::try_join;
use hyper::{HeaderMap, Request, http::request::Parts};
use ucrpc_rpc::{
    __private::{Outgoing, next_outgoing},
    Code, Origin, Status,
    call::{Heading, Reply, ResponseParts},
    codec::CompressType,
    server::{Calls, Delivery, HeldBytes, NewCall},
    wire::{MessageBuf, StreamKind},
};

use super::{
    GrpcTrailers,
    answer::Answer,
    health,
    messages::{self, Messages},
    reflection,
};
use crate::{
    call::{self, headers},
    config::HEADERS,
    http2::{Inflow, Responder},
    visit::Visit,
};

/// Serves a call to its end. A server that is stopping accepts it only if it `is_under_way`.
pub(crate) async fn serve(request: Request<Inflow>, responder: Responder, visit: &Visit, is_under_way: bool) {
    let (head, body) = request.into_parts();
    let mut answer = Answer::new(responder, &head.headers, &visit.calls);
    match route(head, body, &mut answer, visit, is_under_way).await {
        // Clients repeat such a call elsewhere by themselves, even without a policy for retries.
        Err(status) if status.code() == Code::ELOGOFF && status.origin() == Origin::Local => answer.out.refuse(),
        result => answer.end(result),
    }
}

/// What a call keeps of its request's head. All of it is copied, because h2's own values keep the whole buffer that they were read into.
struct Head {
    path: String,
    heading: Heading,
    encoding: CompressType,
    held: Option<HeldBytes>,
}

impl Head {
    fn read(head: Parts, calls: &Calls) -> Result<Self, Status> {
        let len = headers::request_size(&head.uri, &head.headers);
        if len > HEADERS {
            let text = format!(
                "the request's headers have {len} bytes, and may have {HEADERS}: put large values into the message"
            );
            return Err(Status::new(Code::EMSGSIZE, text));
        }
        Ok(Self {
            held: headers::hold(calls, &head.headers, len, 1)?,
            path: head.uri.path().to_owned(),
            heading: headers::heading("grpc", &head.headers)?,
            encoding: messages::encoding(&head.headers)?,
        })
    }
}

async fn route(
    head: Parts,
    body: Inflow,
    answer: &mut Answer<'_>,
    visit: &Visit,
    is_under_way: bool,
) -> Result<(), Status> {
    let calls = &visit.calls;
    let refuse = |status| calls.refuse(status);
    let Head { path, mut heading, encoding, held } = Head::read(head, calls).map_err(refuse)?;
    let no_method = || refuse(Status::unimplemented("the path must be /package.Service/Method"));
    let (service, method) = call::names(&path).ok_or_else(no_method)?;
    heading.is_under_way = is_under_way;
    let deadline = heading.deadline;
    // The application's own services of these names come first.
    if service.starts_with("grpc.") && !health::is_served(&visit.server, service) {
        if service == health::SERVICE {
            let method = health::Method::named(method)?;
            if method == health::Method::List {
                answer.out.unless_reset(pin!(calls.authenticate(&heading))).await?;
            }
            // A client without credentials must not use up the server's memory for calls.
            drop((path, heading, held));
            let requests = Messages::questions(body, encoding, calls);
            return Box::pin(health::serve(method, requests, answer, &visit.server)).await;
        }
        if let Some(schemas) = visit.reflection.as_ref().filter(|_| reflection::is_called(service, method)) {
            answer.out.unless_reset(pin!(calls.authenticate(&heading))).await?;
            return Box::pin(schemas.serve(Messages::questions(body, encoding, calls), answer, &visit.server)).await;
        }
    }
    let accepting = async { Ok(calls.accept(service, method, heading).await) };
    let mut call = answer.out.unless_reset(pin!(accepting)).await.map_err(refuse)??;
    let kind = match call.kind() {
        None => Box::pin(async { answer.out.unless_reset(pin!(call.find_kind())).await }).await.map_err(refuse)?,
        declared => declared,
    };
    let mut requests = Messages::requests(body, encoding, calls);
    if matches!(kind, Some(StreamKind::Requests | StreamKind::Both)) {
        return Box::pin(stream(call, (Bytes::new(), CompressType::None), Some(requests), answer)).await;
    }
    // A reset ends the reading by itself.
    let (message, how) = calls.within(deadline, requests.only()).await.map_err(refuse)?;
    if kind == Some(StreamKind::Responses) {
        return Box::pin(stream(call, (message, how), None, answer)).await;
    }
    let reply = answer.out.unless_reset(pin!(call.run_to_deliver(message, how))).await?;
    Ended::new(reply).send(answer).await
}

/// What a call's handler and interceptors have left to send.
struct Ended {
    result: Result<MessageBuf, Status>,
    parts: ResponseParts,
    trailers: Option<HeaderMap>,
    delivery: Delivery,
}

impl Ended {
    fn new((Reply { result, mut context }, delivery): (Reply, Delivery)) -> Self {
        let trailers = context.extensions().get().map(GrpcTrailers::take);
        Self { result, parts: std::mem::take(&mut context.response), trailers, delivery }
    }

    async fn send(self, answer: &mut Answer<'_>) -> Result<(), Status> {
        let Self { result, parts, trailers, delivery } = self;
        answer.trailers = trailers.unwrap_or_default();
        let message = result?;
        delivery.end(if answer.out.body.is_some() {
            answer.add_trailers(&parts)
        } else {
            answer.only(message, &parts).await
        })
    }
}

/// Runs a method that is declared with `stream`.
async fn stream(
    mut call: NewCall,
    (message, how): (Bytes, CompressType),
    requests: Option<Messages>,
    answer: &mut Answer<'_>,
) -> Result<(), Status> {
    let (mut outflow, mut ended) = (call.stream(requests.map(Messages::into_streaming)), None);
    let running = async {
        ended = Some(call.run_to_deliver(message, how).await.map(Ended::new));
        Ok(())
    };
    let sending = async {
        while let Some(next) = answer.out.unless_reset(pin!(async { Ok(next_outgoing(&mut outflow).await) })).await? {
            match next {
                Outgoing::Begin(parts) => answer.begin(&parts)?,
                Outgoing::Batch(batch) => answer.send(batch).await?,
            }
        }
        Ok::<_, Status>(())
    };
    // The handler's error comes after the messages that it has sent.
    let sent = try_join(running, sending).await.map(drop);
    match ended {
        Some(Ok(ended)) if sent.is_ok() => ended.send(answer).await,
        Some(Ok(ended)) => ended.delivery.end(sent),
        Some(Err(status)) => sent.and(Err(status)),
        // The handler was dropped, and counts as cancelled.
        None => sent,
    }
}
