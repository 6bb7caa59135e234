//! Serves one call of gRPC.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::try_join;
use h2::RecvStream;
use hyper::{Request, http::request::Parts};
use ucrpc_rpc::{
    Code, Origin, Status,
    call::{Reply, ResponseParts},
    codec::CompressType,
    server::NewCall,
    streaming::Streamed,
    wire::MessageBuf,
};

use super::{
    answer::Answer,
    health,
    messages::{self, Messages},
    reflection,
};
use crate::{
    call::{self, headers},
    http2::Responder,
    visit::Visit,
};

/// Serves a call to its end.
pub(crate) async fn serve(request: Request<RecvStream>, responder: Responder, visit: &Visit) {
    let (head, body) = request.into_parts();
    let mut answer = Answer::new(responder, &head.headers, &visit.calls);
    match route(&head, body, &mut answer, visit).await {
        // Clients repeat such a call elsewhere by themselves, even without a policy for retries.
        Err(status) if status.code() == Code::ELOGOFF && status.origin() == Origin::Local => answer.out.refuse(),
        result => answer.end(result),
    }
}

async fn route(head: &Parts, body: RecvStream, answer: &mut Answer<'_>, visit: &Visit) -> Result<(), Status> {
    let no_method = || Status::unimplemented("the path must be /package.Service/Method");
    let (service, method) = call::names(head.uri.path()).ok_or_else(no_method)?;
    let (heading, encoding) = (headers::heading("grpc", &head.headers)?, messages::encoding(&head.headers)?);
    let (calls, deadline) = (&visit.calls, heading.deadline);
    // The application's own services of these names come first.
    if service.starts_with("grpc.") && !health::is_served(&visit.server, service) {
        if service == health::SERVICE {
            return Box::pin(health::serve(method, Messages::questions(body, encoding), answer, &visit.server)).await;
        }
        if let Some(schemas) = visit.reflection.as_ref().filter(|_| reflection::is_called(service, method)) {
            answer.out.unless_reset(pin!(calls.authenticate(&heading))).await?;
            return Box::pin(schemas.serve(Messages::questions(body, encoding), answer, &visit.server)).await;
        }
    }
    let call = answer.out.unless_reset(pin!(calls.accept(service, method, heading))).await?;
    let mut requests = Messages::requests(body, encoding, calls);
    if call.descriptor().is_some_and(|method| method.client_streaming) {
        return Box::pin(stream(call, (Bytes::new(), CompressType::None), Some(requests), answer)).await;
    }
    // A reset ends the reading by itself.
    let (message, how) = calls.within(deadline, requests.only()).await?;
    if call.descriptor().is_some_and(|method| method.server_streaming) {
        return Box::pin(stream(call, (message, how), None, answer)).await;
    }
    let (message, parts) = take_apart(answer.out.unless_reset(pin!(call.run(message, how))).await)?;
    answer.only(message, &parts)
}

fn take_apart(reply: Result<Reply, Status>) -> Result<(MessageBuf, ResponseParts), Status> {
    let Reply { result, mut context } = reply?;
    Ok((result?, std::mem::take(&mut context.response)))
}

/// Runs a method that is declared with `stream`.
async fn stream(
    mut call: NewCall,
    (message, how): (Bytes, CompressType),
    requests: Option<Messages>,
    answer: &mut Answer<'_>,
) -> Result<(), Status> {
    let mut outflow = call.stream(requests.map(Messages::into_streaming));
    let sending = async {
        while let Some(next) = answer.out.unless_reset(pin!(async { Ok(outflow.next().await) })).await? {
            match next {
                Streamed::Begin(parts) => answer.begin(&parts)?,
                Streamed::Messages(messages) => answer.send(messages).await?,
            }
        }
        Ok::<_, Status>(())
    };
    // The handler's error comes after the messages that it has sent.
    let (result, ()) = try_join(async { Ok(take_apart(call.run(message, how).await)) }, sending).await?;
    let (message, parts) = result?;
    if answer.out.body.is_some() { answer.add_trailers(&parts) } else { answer.only(message, &parts) }
}
