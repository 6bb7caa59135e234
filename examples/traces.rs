//! Records calls with OpenTelemetry. Each call has a client span, and a server span that is its child.
//!
//! The trace context travels as W3C's `traceparent` in the metadata, so the other side may also be a gRPC program. Your own
//! program needs the crates `opentelemetry` and `opentelemetry_sdk`. It would send its spans to a collector with
//! `opentelemetry-otlp`, whereas this example prints them.

use std::{collections::HashMap, error::Error, time::Duration};

use opentelemetry::{
    Context, KeyValue, global,
    propagation::Extractor,
    trace::{self, FutureExt, SpanKind, TraceContextExt, Tracer},
};
use opentelemetry_sdk::{
    error::OTelSdkResult,
    propagation::TraceContextPropagator,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};
use ucrpc::{
    CallContext, Channel, ClientInterceptor, EndedCall, Metadata, Server, ServerInterceptor, Status,
    raw::client::RawCall,
};

#[allow(unreachable_pub, reason = "generated code is public")]
mod hello {
    ucrpc::include_proto!("hello");
}
use hello::{
    HelloReply, HelloRequest,
    greeter_client::GreeterClient,
    greeter_server::{Greeter, GreeterServer},
};

/// Starts a span below `parent`, and returns a context that holds it.
fn start_span(name: String, kind: SpanKind, parent: &Context) -> Context {
    let tracer = global::tracer("greeter");
    let method = KeyValue::new("rpc.method", name.clone());
    let span = tracer.span_builder(name).with_kind(kind).with_attributes([method]);
    parent.with_span(span.start_with_context(&tracer, parent))
}

fn end_span(context: &Context, failure: Option<&Status>) {
    if let Some(status) = failure {
        context.span().set_status(trace::Status::error(status.to_string()));
    }
    context.span().end();
}

/// Makes a call inside a client span, which covers its retries. For a stream of responses, the span covers only the opening.
async fn traced<T>(method: &str, call: impl IntoFuture<Output = Result<T, Status>>) -> Result<T, Status> {
    let context = start_span(method.to_owned(), SpanKind::Client, &Context::current());
    // The call must start inside the context, because that is when the channel's interceptors run.
    let result = async { call.await }.with_context(context.clone()).await;
    end_span(&context, result.as_ref().err());
    result
}

/// Sends the current span with each call, as the parent of the server's span.
struct SendContext;

impl ClientInterceptor for SendContext {
    fn request(&self, call: &mut RawCall) -> Result<(), Status> {
        let mut headers = HashMap::new();
        global::get_text_map_propagator(|propagator| propagator.inject(&mut headers));
        for (key, value) in headers {
            call.options.metadata.insert(key, value).map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        Ok(())
    }
}

/// Lets a propagator read the metadata of a request.
struct Headers<'a>(&'a Metadata);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)
    }

    fn keys(&self) -> Vec<&str> {
        self.0.iter().filter_map(|(key, _)| std::str::from_utf8(key).ok()).collect()
    }
}

/// Gives each call a server span, and leaves its context in the call's extensions.
struct ServerSpans;

impl ServerInterceptor for ServerSpans {
    fn request(&self, cx: &mut CallContext) -> Result<(), Status> {
        let parent = global::get_text_map_propagator(|propagator| propagator.extract(&Headers(cx.metadata())));
        let name = format!("{}/{}", cx.method().service, cx.method().method);
        cx.extensions_mut().insert(start_span(name, SpanKind::Server, &parent));
        Ok(())
    }

    /// This also runs if the call is cancelled, expires or panics.
    fn end(&self, call: &EndedCall<'_>) {
        if let Some(context) = call.extensions.get() {
            end_span(context, call.result.err());
        }
    }
}

struct Hello;

impl Greeter for Hello {
    async fn greet(&self, cx: &mut CallContext, request: HelloRequest) -> Result<HelloReply, Status> {
        // Inside this context, the handler's own spans and `traced` calls become children of the server's span.
        let context: Context = cx.extensions().get().cloned().unwrap_or_default();
        compose(request.name).with_context(context).await
    }
}

async fn compose(name: String) -> Result<HelloReply, Status> {
    if name.is_empty() {
        return Err(Status::invalid_argument("the name is empty"));
    }
    let _span = global::tracer("greeter").start("compose");
    Ok(HelloReply { greeting: format!("Hello, {name}!") })
}

/// Prints a line for each span that has ended.
#[derive(Debug)]
struct Print;

impl SpanExporter for Print {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        for SpanData { span_kind, name, span_context, parent_span_id, status, .. } in batch {
            let (trace, span) = (span_context.trace_id(), span_context.span_id());
            let outcome = if matches!(status, trace::Status::Error { .. }) { "failed" } else { "ok" };
            println!("{span_kind:?} {name} {outcome} trace={trace} span={span} parent={parent_span_id}");
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let provider = SdkTracerProvider::builder().with_batch_exporter(Print).build();
    global::set_tracer_provider(provider.clone());
    global::set_text_map_propagator(TraceContextPropagator::new());

    let server = Server::builder().concurrent(true).interceptor(ServerSpans).service(GreeterServer::new(Hello));
    let server = server.listen("auto://127.0.0.1:0").start()?;
    let client = GreeterClient::new(Channel::builder(server.address()).interceptor(SendContext).connect().await?);

    traced("hello.Greeter/Greet", client.greet(HelloRequest { name: "Ada".into() })).await?;
    traced("hello.Greeter/Greet", client.greet(HelloRequest::default())).await.expect_err("the name is empty");

    // Stop the server first, so that all of its spans have ended when the provider exports the last batch.
    server.shutdown(Duration::from_secs(10)).await;
    provider.shutdown()?;
    Ok(())
}
