//! Services and authenticators whose handlers are in Python.

mod decoded;

use std::sync::Arc;

use pyo3::prelude::*;
use ucrpc::{
    Bytes, CallContext, Peer, Service, Status,
    raw::{
        __private::batches_of_served,
        call::{RawMessage, Reply},
        service::{MethodDescriptor, MethodId, ReplyFuture, RequestLayout, ServiceDescriptor, no_such_method},
        streaming::ServedStream,
        wire::MessageBuf,
    },
};

use crate::{
    exchange::{Answer, Body},
    inbox::{Inbox, Queue},
    request::{Arrival, Request},
};

/// A method as Python declares it: its name, its number, whether the client and the server stream, who runs it, and the types in its
/// request if that is a message of protobuf.
pub(crate) type Declaration = (String, usize, bool, bool, Py<Inbox>, Vec<Vec<decoded::Field>>);

struct Route {
    method: usize,
    queue: Arc<Queue>,
    layout: Option<&'static RequestLayout>,
}

pub(crate) struct PythonService {
    descriptor: &'static ServiceDescriptor,
    /// In the order of the descriptor's methods.
    routes: Vec<Route>,
}

impl PythonService {
    /// A descriptor must be static, so each start of a server leaks the names of its methods.
    pub(crate) fn new(name: String, methods: Vec<Declaration>) -> Self {
        let mut routes = Vec::new();
        let mut described = Vec::new();
        for (name, method, client_streaming, server_streaming, inbox, types) in methods {
            let layout = (!types.is_empty()).then(|| decoded::layout(&types));
            routes.push(Route { method, queue: inbox.get().0.clone(), layout });
            described.push(MethodDescriptor { name: name.leak(), client_streaming, server_streaming });
        }
        let descriptor = ServiceDescriptor { name: name.leak(), methods: described.leak() };
        Self { descriptor: Box::leak(Box::new(descriptor)), routes }
    }
}

impl Service for PythonService {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        self.descriptor
    }

    fn request_layout(&self, method: MethodId) -> Option<&'static RequestLayout> {
        self.routes.get(method.0 as usize)?.layout
    }

    fn call(&self, method: MethodId, mut context: CallContext, message: Bytes) -> ReplyFuture {
        let index = method.0 as usize;
        let Some((route, described)) = self.routes.get(index).zip(self.descriptor.methods.get(index)) else {
            return no_such_method(context);
        };
        let queue = route.queue.clone();
        let arrival = Arrival { method: route.method, message, messages: None, batches: None };
        if described.client_streaming || described.server_streaming {
            let has_requests = described.client_streaming;
            Box::pin(async move {
                Reply { result: serve_stream(queue, arrival, has_requests, &mut context).await, context }
            })
        } else {
            Box::pin(async move { Reply { result: serve(queue, arrival, &mut context).await, context } })
        }
    }
}

/// Puts what travels with the response into the context.
fn unpack(answer: Answer, context: &mut CallContext) -> Result<Body, Status> {
    let (body, extras) = answer?;
    if let Some(extras) = extras {
        context.response.metadata = extras.metadata;
        // `set_attachment` would declare a missing attachment as an empty file.
        context.response.attachment = extras.attachment;
    }
    Ok(body)
}

async fn serve(queue: Arc<Queue>, arrival: Arrival, context: &mut CallContext) -> Result<MessageBuf, Status> {
    let pending = queue.push(|id, exchange| Request::of_call(id, arrival, context, exchange));
    let answer = pending.answer().await;
    pending.complete();
    match unpack(answer, context)? {
        Body::One(message) => Ok(message),
        Body::Many(_) => Err(Status::internal("the method has answered with a stream, and is not declared so")),
    }
}

async fn serve_stream(
    queue: Arc<Queue>,
    mut arrival: Arrival,
    has_requests: bool,
    context: &mut CallContext,
) -> Result<MessageBuf, Status> {
    let mut stream = ServedStream::accept::<RawMessage>(context)?;
    arrival.messages = has_requests.then(|| stream.requests());
    arrival.batches = batches_of_served(&stream);
    let pending = queue.push(|id, exchange| Request::of_call(id, arrival, context, exchange));
    let answer = stream.run(pending.answer()).await?;
    let last = match unpack(answer, context)? {
        Body::One(message) => stream.reply(&RawMessage(message.freeze()))?,
        Body::Many(messages) => stream.send(context, messages).await?,
    };
    pending.complete();
    Ok(last)
}

/// Asks the handler with the number `method` for the identity of a client.
pub(crate) async fn identify(
    queue: Arc<Queue>,
    method: usize,
    credentials: Bytes,
    peer: Peer,
) -> Result<String, Status> {
    let arrival = Arrival { method, message: credentials, messages: None, batches: None };
    let pending = queue.push(|id, exchange| Request::new(id, arrival, peer, exchange));
    let answer = pending.answer().await;
    pending.complete();

    match answer?.0 {
        Body::One(identity) => Ok(String::from_utf8_lossy(&identity.freeze()).into_owned()),
        Body::Many(_) => Err(Status::internal("the authenticator has answered with a stream")),
    }
}
