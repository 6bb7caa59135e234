//! Trace ids across the protocols, and the span around a handler.

use ucrpc::{
    Dispatcher, DispatcherConfig,
    raw::call::{Trace, TraceParent},
};
use ucrpc_http_interop::example::echo_service_client::EchoServiceClient;

use crate::*;

const PARENT: &str = "00-4bf92f3577b34da6000000000000002a-00f067aa0ba902b7-00";

#[tokio::test]
async fn nested_calls_pass_on_the_trace_in_both_forms() {
    for builder in [builder(), builder().handlers_on(tokio::runtime::Handle::current())] {
        let (_server, address) = start(builder);
        let client = EchoServiceClient::new(channel(address));
        for hops in ["", "brpc ", "brpc grpc ", "grpc brpc brpc "] {
            for (what, traced, untraced) in [
                ("metadata traceparent", PARENT, "none"),
                ("metadata tracestate", "a=1,b=2", "none"),
                ("trace", "Some(42) Some(-7)", "None None"),
            ] {
                let call = || client.ask(text(&format!("{hops}{what}")));
                let mut states = ucrpc::Metadata::new();
                // A direct call shows the handler's own metadata, in which the last field of a key counts.
                let fields: &[&str] = if hops.is_empty() { &["a=1,b=2"] } else { &["a=1", "b=2"] };
                fields.iter().for_each(|field| states.append("tracestate", *field).unwrap());
                let with = call().all_metadata(states).trace_parent(TraceParent::parse(PARENT).unwrap());
                assert_eq!(with.log_id(-7).await.unwrap().message, text(traced), "{hops}");
                assert_eq!(call().await.unwrap().message, text(untraced), "{hops}");
            }
        }
    }
}

#[tokio::test]
async fn brpcs_ids_become_a_traceparent_for_grpc() {
    let (server, _) = start(builder());
    let client = EchoServiceClient::connect(format!("tcp://{}", server.address().host_port().unwrap())).await.unwrap();
    let call =
        client.ask(text("grpc metadata traceparent")).trace(Trace { trace_id: -1, span_id: 2, parent_span_id: 3 });
    assert_eq!(call.await.unwrap().message, text("00-0000000000000000ffffffffffffffff-0000000000000002-01"));
}

#[tokio::test]
async fn a_handlers_log_lines_name_its_call() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.reopen().unwrap());
    subscriber.with_span_events(tracing_subscriber::fmt::format::FmtSpan::CLOSE).with_thread_names(true).init();
    let on = Dispatcher::spawn(DispatcherConfig::default().name("spans")).unwrap();
    let (_server, address) = start(builder().info_spans(true).on(on));
    let (grpc, brpc) = (EchoServiceClient::new(channel(address)), EchoServiceClient::connect(address).await.unwrap());
    grpc.ask(text("log")).request_id("r1").metadata("traceparent", PARENT).await.unwrap();
    brpc.ask(text("log")).request_id("r2\nforged").await.unwrap();
    brpc.ask(text("code 2")).await.unwrap_err();
    let log = std::fs::read_to_string(log.path()).unwrap();
    let lines: Vec<_> = log.lines().filter(|line| line.contains(" spans ")).collect();
    for (protocol, fields, event) in [
        ("grpc", r#"request_id="r1" trace_id=4bf92f3577b34da6000000000000002a"#, "after a wait"),
        ("brpc", r#"request_id="r2\nforged""#, "after a wait"),
        ("brpc", r#"rpc.status_code="ENOENT" error.type="ENOENT""#, "close"),
    ] {
        let span = format!("call{{rpc.system.name={protocol} rpc.method=example.EchoService/Ask {fields}}}");
        assert!(lines.iter().any(|line| line.contains(&span) && line.contains(event)), "{span} in {lines:#?}");
    }
}
