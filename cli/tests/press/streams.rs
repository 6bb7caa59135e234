//! Methods that stream. A busy machine can only lengthen a time, so times have lower bounds only.

use std::{process::Output, time::Duration};

use serde_json::Value;
use tokio::{runtime::Runtime, time::sleep};
use ucrpc::{CallContext, Code, Server, Status, Streaming};

use self::example::{EchoRequest, EchoResponse, echo_server};
use crate::util::{json, lines, number, run, stderr, stdout};

#[allow(unreachable_pub, reason = "generated code is public")]
mod example {
    ucrpc::include_proto!("ucrpc.example");
}

const PROTO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/proto/echo.proto");

struct Paced;

impl echo_server::Echo for Paced {
    /// Waits `sleep_ms`, and then sends a message for each byte, after waiting that many seconds.
    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        sleep(Duration::from_millis(request.sleep_ms.into())).await;
        let (mut sender, responses) = Streaming::channel(1);
        tokio::spawn(async move {
            for seconds in request.payload {
                sleep(Duration::from_secs(seconds.into())).await;
                sender.send(EchoResponse::default()).await?;
            }
            match request.fail_with {
                0 => sender.finish(),
                code => sender.fail(Status::new(Code::from_wire(code), "torn")),
            }
            Ok::<_, Status>(())
        });
        Ok(responses)
    }

    async fn join(&self, _: &mut CallContext, mut all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        while let Some(request) = all.next().await {
            sleep(Duration::from_millis(request?.sleep_ms.into())).await;
        }
        Ok(EchoResponse::default())
    }

    async fn chat(
        &self,
        _: &mut CallContext,
        mut all: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        let (mut sender, responses) = Streaming::channel(1);
        tokio::spawn(async move {
            while let Some(request) = all.next().await {
                sleep(Duration::from_millis(request?.sleep_ms.into())).await;
                sender.send(EchoResponse::default()).await?;
            }
            sender.finish();
            Ok::<_, Status>(())
        });
        Ok(responses)
    }
}

struct Bed {
    server: Server,
    _runtime: Runtime,
}

impl Bed {
    fn new() -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let server = {
            let _inside = runtime.enter();
            let builder = Server::builder().service(echo_server::EchoServer::new(Paced)).measure_latency(true);
            builder.listen("tcp://127.0.0.1:0").start().expect("a server")
        };
        Self { server, _runtime: runtime }
    }

    /// Makes five calls, which are due 10 ms apart.
    fn press(&self, method: &str, options: &[&str]) -> Output {
        let (address, method) = (self.server.address().to_string(), format!("ucrpc.example.Echo/{method}"));
        run(&[&["press", &address, &method, "--rate", "100", "--seconds", "0.05"], options].concat())
    }

    fn summary(&self, method: &str, data: &str, options: &[&str]) -> Value {
        let options = [&["-p", PROTO, "-d", data, "--json", "--timeout", "60"], options].concat();
        json(&self.press(method, &options)).remove(0)
    }

    /// How many first messages the server has timed, and how long they took together.
    fn first_messages(&self, method: &str) -> (u64, Duration) {
        let all = self.server.monitor().latencies();
        let found = &all.iter().find(|found| found.method == method).expect("a method").first_messages;
        (found.count(), found.total())
    }
}

#[test]
fn each_kind_has_its_figures_and_the_server_times_first_messages() {
    let bed = Bed::new();
    let list = &bed.summary("List", r#"{"payload": "AAAA", "sleepMs": 50}"#, &["--ramp", "0.02"])["stream"];
    assert_eq!((number(list, "messages"), number(list, "cut")), (15.0, 0.0), "{list}");
    assert!(number(&list["first_us"], "p50") >= 50e3 && number(list, "messages_s") > 0.0, "{list}");
    let (count, total) = bed.first_messages("List");
    assert!(count == 7 && total >= 7 * Duration::from_millis(50), "{count} in {total:?}");

    let chat = bed.summary("Chat", r#"{} {"sleepMs": 100}"#, &["--requests", "4"]);
    let stream = &chat["stream"];
    assert_eq!((number(&chat, "count"), number(stream, "messages")), (5.0, 20.0), "{chat}");
    // A stall moves time from the gaps to the first message.
    let [first, gap] = ["first_us", "gap_us"].map(|figure| number(&stream[figure], "worst"));
    assert!(first + 3.0 * gap >= 200e3 && number(&chat, "p50_us") >= 200e3, "{chat}");
    assert!(number(&stream["messages_s_per_stream"], "worst") > 0.0, "{chat}");
    assert_eq!(bed.first_messages("Chat").0, 5);

    let join = &bed.summary("Join", r#"{"sleepMs": 10}"#, &["--requests", "4"])["stream"];
    assert!(number(join, "messages") == 20.0 && join["first_us"].is_null() && join["gap_us"].is_null(), "{join}");
    assert!(number(&join["messages_s_per_stream"], "p50") <= 100.0, "{join}");
    assert_eq!(bed.first_messages("Join").0, 0);

    let table = lines(&bed.press("Chat", &["--stream", "both", "--requests", "2", "--timeout", "60"])).join("\n");
    for row in ["first message, us", "between messages, us", "messages/s of a stream", "10 messages"] {
        assert!(table.contains(row), "{table}");
    }
}

#[test]
fn a_call_that_waits_for_the_one_before_counts_from_when_it_was_due() {
    let summary = Bed::new().summary("List", r#"{"payload": "AA==", "sleepMs": 100}"#, &["--depth", "1"]);
    // The fifth is due after 40 ms, and gets its message after five sleeps.
    assert!(number(&summary["stream"]["first_us"], "worst") >= 460e3, "{summary}");
}

#[test]
fn streams_that_do_not_end_are_left_or_cut() {
    let bed = Bed::new();
    // Two messages, and the third after 255 s.
    let left = &bed.summary("List", r#"{"payload": "AAD/"}"#, &["--responses", "2"])["stream"];
    assert_eq!((number(left, "messages"), number(left, "cut")), (10.0, 0.0), "{left}");

    let endless = ["-p", PROTO, "-d", r#"{"sleepMs": 50}"#, "--requests", "5000", "--timeout", "3", "--json"];
    let cut = &json(&bed.press("Chat", &endless))[0];
    assert_eq!((number(&cut["stream"], "cut"), number(cut, "errors")), (5.0, 0.0), "{cut}");
}

#[test]
fn a_stream_that_breaks_off_is_an_error_and_one_without_messages_is_not_timed() {
    let bed = Bed::new();
    for (data, messages) in [(r#"{"failWith": 4242}"#, 0_u32), (r#"{"payload": "AA==", "failWith": 4242}"#, 5)] {
        let output = bed.press("List", &["-p", PROTO, "-d", data, "--json", "--timeout", "60"]);
        assert!(output.status.code() == Some(6) && stderr(&output).contains("torn"), "{}", stderr(&output));
        let summary: Value = serde_json::from_str(&stdout(&output)).expect("one line of JSON");
        assert_eq!((number(&summary, "errors"), number(&summary["stream"], "messages")), (5.0, messages.into()));
        assert_eq!(bed.first_messages("List").0, u64::from(messages));
    }
}

#[test]
fn options_for_another_kind_of_method_are_refused() {
    let bed = Bed::new();
    for (method, options, code) in [
        ("List", &["-p", PROTO, "--requests", "2"][..], 2),
        ("Join", &["-p", PROTO, "--responses", "2"], 2),
        ("List", &["--stream", "requests"], 6),
    ] {
        let output = bed.press(method, options);
        assert!(output.status.code() == Some(code) && stderr(&output).contains("stream"), "{}", stderr(&output));
    }
}
