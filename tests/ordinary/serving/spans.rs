//! The span around a handler, under a subscriber that logs at `info` or at `debug`.

use ucrpc::{CallContext, Server, Status, raw::call::Trace};

use super::{connect, serve};
use crate::case::{EchoRequest, EchoResponse, Over, echo_server::Echo};

/// Answers with the level and the target of its span.
struct NamesItsSpan;

impl Echo for NamesItsSpan {
    async fn echo(&self, _: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        tokio::task::yield_now().await;
        let span = tracing::Span::current().metadata().map(|span| format!("{} {}", span.level(), span.target()));
        Ok(EchoResponse { payload: span.unwrap_or_default().into() })
    }
}

/// `untraced` is the span of a call without a trace on a server with the defaults.
async fn check_spans(over: &Over, logged: tracing::Level, untraced: &str) {
    const INFO: &str = "INFO ucrpc::call";
    const PARENT: &str = "00-4bf92f3577b34da6000000000000002a-00f067aa0ba902b7-00";
    tracing_subscriber::fmt().with_max_level(logged).with_writer(std::io::sink).init();
    for (builder, untraced) in [(Server::builder(), untraced), (Server::builder().info_spans(true), INFO)] {
        let server = serve(over, builder, NamesItsSpan);
        let client = connect(&server).await;
        let call = || client.echo(EchoRequest::default());
        for (call, span) in [
            (call(), untraced),
            (call().metadata("user", "ada"), untraced),
            (call().metadata("traceparent", PARENT), INFO),
            (call().trace(Trace { trace_id: 1, span_id: 2, parent_span_id: 0 }), INFO),
            (call(), untraced),
        ] {
            assert_eq!(call.await.unwrap().payload, span);
        }
    }
}

pub async fn at_info_only_traced_calls_have_a_span(over: &'static Over) {
    check_spans(over, tracing::Level::INFO, "").await;
}

pub async fn at_debug_all_calls_have_a_span(over: &'static Over) {
    check_spans(over, tracing::Level::DEBUG, "DEBUG ucrpc::call").await;
}
