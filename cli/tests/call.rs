//! `ucrpc call` against a server of this process.

mod util;

use std::{
    io::Write,
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use bytes::Bytes;
use tempfile::TempDir;
use ucrpc::{
    CallContext, Code, Server, Service, Status, Streaming,
    raw::{
        call::Reply,
        service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor, no_such_method},
        wire::MessageBuf,
    },
};

const TOKEN: &str = "seven: let me in";

const PROTO: &str = r#"
syntax = "proto3";
package demo.v1;
import "types/item.proto";

service Shop {
  rpc Echo(Order) returns (Order);
  rpc Hex(Order) returns (Order);
  rpc Fail(Order) returns (Order);
  rpc Slow(Order) returns (Order);
  rpc Nonsense(Order) returns (Order);
  rpc Missing(Order) returns (Order);
  rpc Watch(stream Order) returns (stream Order);
}

service Absent {
  rpc Echo(Order) returns (Order);
}

enum Color { NONE = 0; RED = 1; }

message Order {
  string name = 1;
  repeated demo.types.Item items = 2;
  int64 total = 3;
  bytes blob = 4;
  Color color = 5;
  map<string, int32> counts = 6;
}
"#;

const IMPORTED: &str = r#"
syntax = "proto3";
package demo.types;
message Item { uint32 number = 1; double price = 2; }
"#;

struct Shop;

const fn method(name: &'static str) -> MethodDescriptor {
    MethodDescriptor { name, client_streaming: false, server_streaming: false }
}

static SHOP: ServiceDescriptor = ServiceDescriptor {
    name: "demo.v1.Shop",
    methods: &[method("Echo"), method("Hex"), method("Fail"), method("Slow"), method("Nonsense"), method("Tenant")],
};

impl Service for Shop {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &SHOP
    }

    fn call(&self, method: MethodId, mut context: CallContext, message: Bytes) -> ReplyFuture {
        let reversed: Vec<u8> = context.take_attachment().iter().rev().copied().collect();
        context.set_attachment(Bytes::from(reversed));
        if let Some(tenant) = context.metadata().get("tenant").map(str::to_owned) {
            context.response.metadata.insert("seen", tenant).expect("short");
        }
        let bytes = |bytes: &[u8]| Ok(MessageBuf::copy_from_slice(bytes, 0));
        let result = match SHOP.methods.get(method.0 as usize).map(|method| method.name) {
            Some("Echo") => bytes(&message),
            Some("Hex") => {
                let hex: String = message.iter().map(|byte| format!("{byte:02x}")).collect();
                bytes(&[&[0x0a, hex.len() as u8], hex.as_bytes()].concat())
            }
            Some("Fail") => Err(Status::new(Code::from_wire(4242), "sold out\u{1b}[2J\nall is well")),
            Some("Tenant") if context.metadata().get("tenant") == Some("seven") => bytes(&[]),
            Some("Tenant") => Err(Status::new(Code::EACCES, "not your shelf")),
            Some("Slow") => return Box::pin(std::future::pending()),
            Some("Nonsense") => bytes(&[0xff, 0xff, 0xff]),
            _ => return no_such_method(context),
        };
        Box::pin(std::future::ready(Reply { result, context }))
    }
}

/// A server, and a directory with files for its clients.
struct ServerAndFiles {
    server: Server,
    folder: TempDir,
}

impl ServerAndFiles {
    fn new() -> Self {
        let server = Server::builder().service(Shop).listen("tcp://127.0.0.1:0").start().expect("a server");
        let folder = tempfile::tempdir().expect("a directory");
        let bed = Self { server, folder };
        bed.write("shop.proto", PROTO.as_bytes());
        bed.write("types/item.proto", IMPORTED.as_bytes());
        bed
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> String {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(&path, bytes).expect("a file");
        path.to_str().expect("UTF-8").to_owned()
    }

    /// `ucrpc call ADDR arguments...`, in that directory.
    fn command(&self, arguments: &[&str]) -> Command {
        let address = self.server.addresses()[0].to_string();
        call(&address, arguments, &self.folder)
    }

    fn run(&self, arguments: &[&str]) -> Said {
        Said::of(self.command(arguments).output().expect("it runs"))
    }

    /// Runs with the .proto file and this JSON.
    fn json(&self, method: &str, json: &str) -> Said {
        self.run(&[method, "--proto", "shop.proto", "--data", json])
    }
}

fn call(address: &str, arguments: &[&str], folder: &TempDir) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ucrpc"));
    command.args(["call", address]).args(arguments).current_dir(folder.path());
    command.env_remove("UCRPC_TRANSPORT");
    command
}

struct Said {
    code: Option<i32>,
    out: Vec<u8>,
    err: String,
}

impl Said {
    fn of(output: Output) -> Self {
        let err = String::from_utf8_lossy(&output.stderr).into_owned();
        Self { code: output.status.code(), out: output.stdout, err }
    }

    #[track_caller]
    fn out(&self) -> serde_json::Value {
        assert_eq!(self.code, Some(0), "{}", self.err);
        serde_json::from_slice(&self.out).unwrap_or_else(|e| panic!("{e}: {:?}", self.out))
    }

    /// Checks that it failed with this exit code, and printed these words only to stderr.
    #[track_caller]
    fn failed(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{}", self.err);
        assert!(self.out.is_empty(), "{:?}", self.out);
        for word in words {
            assert!(self.err.contains(word), "no {word:?} in {}", self.err);
        }
    }
}

#[test]
fn an_echo_returns_the_same_json() {
    let bed = ServerAndFiles::new();
    let json = r#"{"name": "box", "items": [{"number": 7, "price": 1.5}, {"number": 8}], "total": "9007199254740993",
        "blob": "AP8=", "color": "RED", "counts": {"a": -1}}"#;
    let said = bed.json("demo.v1.Shop/Echo", json).out();
    assert_eq!(said["items"][0]["price"], 1.5);
    assert_eq!(said["items"][1]["number"], 8);
    assert_eq!((&said["total"], &said["blob"]), (&"9007199254740993".into(), &"AP8=".into()));
    assert_eq!((&said["color"], &said["counts"]["a"]), (&"RED".into(), &(-1).into()));
    // The package is optional, and the default request is empty.
    let said = bed.run(&["Shop/Echo", "--proto", "shop.proto"]).out();
    assert_eq!(said["name"], "");
    let request = bed.write("request.json", br#"{"name": "x"}"#);
    let (address, proto) = (bed.server.addresses()[0].to_string(), bed.path("shop.proto"));
    let proto = proto.to_str().expect("UTF-8");
    let press = [
        "press",
        &address,
        "Shop/Echo",
        "-p",
        proto,
        "-d",
        &format!("@{request}"),
        "--rate",
        "100",
        "--seconds",
        "200ms",
    ];
    assert_eq!(Said::of(util::run(&press)).code, Some(0));
}

#[test]
fn json_is_serialized_as_protobuf_prescribes() {
    let bed = ServerAndFiles::new();
    let hex = |json: &str| bed.json("Shop/Hex", json).out()["name"].as_str().expect("text").to_owned();
    assert_eq!(hex(r#"{"name": "x"}"#), "0a0178");
    assert_eq!(hex(r#"{"total": 300}"#), "18ac02");
    assert_eq!(hex(r#"{"blob": "AP8=", "color": 1}"#), "220200ff2801");
    assert_eq!(hex(r#"{"items": [{"number": 1}]}"#), "12020801");
}

/// Both messages have the same bytes. So the request can be what the response must not be.
const KINDS: &str = r#"
syntax = "proto2";
package demo.v1;
import "google/protobuf/duration.proto";
import "google/protobuf/timestamp.proto";

service Shop { rpc Echo(Sent) returns (Got); }

message Time { optional int64 seconds = 1; optional int32 nanos = 2; }
message Sent {
  required string name = 1;
  optional Time at = 2;
  optional Time took = 3;
  optional double price = 4;
  optional uint64 count = 5;
  repeated Time all = 6;
}
message Got {
  required string name = 1;
  optional google.protobuf.Timestamp at = 2;
  optional google.protobuf.Duration took = 3;
  optional double price = 4;
  optional uint64 count = 5;
}
"#;

#[test]
fn no_value_is_changed_on_the_way() {
    let bed = ServerAndFiles::new();
    bed.write("kinds.proto", KINDS.as_bytes());
    let echo = |json: &str| bed.run(&["Shop/Echo", "--proto", "kinds.proto", "--data", json]);
    for price in ["0.17392748109384713", "123456789.12345678", "1e300"] {
        let said = echo(&format!(r#"{{"name": "a", "price": {price}, "count": 18446744073709551615}}"#)).out();
        assert_eq!(said["price"].to_string().parse::<f64>(), price.parse::<f64>());
        assert_eq!(said["count"], "18446744073709551615");
    }
    assert_eq!(echo(r#"{"name": "a", "count": 9007199254740993.0}"#).out()["count"], "9007199254740993");
    // 5 s less 1 ns.
    let said = echo(r#"{"name": "a", "took": {"seconds": 5, "nanos": -1}}"#).out();
    assert_eq!(said["took"], "4.999999999s");
    // This time has no form as text. Print the rest of the response.
    let said = echo(r#"{"name": "a", "at": {"seconds": "999999999999999"}, "count": 7}"#).out();
    assert_eq!((&said["name"], &said["count"]), (&"a".into(), &"7".into()));
    assert_eq!(said["at"]["seconds"], "999999999999999");
}

#[test]
fn wrong_json_is_refused_with_the_name_of_the_field() {
    let bed = ServerAndFiles::new();
    bed.write("kinds.proto", KINDS.as_bytes());
    for (json, words) in [
        (
            r#"{"name": "a", "at": {"secnds": 1}}"#,
            &["no field at.secnds in demo.v1.Time", "its fields: seconds (int64)"][..],
        ),
        (r#"{"name": "a", "all": [{}, {"seconds": "x"}]}"#, &["all[1].seconds: "]),
        (r#"{"name": "a", "count": 18446744073709551616}"#, &["count: ", "64 bits"]),
        (r#"{"name": "a", "at": {"seconds": -9223372036854775809}}"#, &["at.seconds: ", "64 bits"]),
        (r#"{"name": "a", "name": "b"}"#, &["name is given twice"]),
        (r#"{"count": 1}"#, &["required field name"]),
    ] {
        bed.run(&["Shop/Echo", "--proto", "kinds.proto", "--data", json]).failed(2, words);
    }
    let twice = ["Shop/Echo", "--proto", "shop.proto", "-m", "a=1", "-m", "a=2"];
    bed.run(&twice).failed(2, &["two values for a"]);
    bed.run(&["Shop/Echo", "--proto", "absent.proto"]).failed(2, &["there is no file absent.proto"]);
}

#[test]
fn files_may_come_from_windows() {
    let bed = ServerAndFiles::new();
    bed.write("request.json", b"\xef\xbb\xbf{\"name\": \"x\"}\r\n");
    assert_eq!(bed.json("Shop/Echo", "@request.json").out()["name"], "x");
    let proto = format!("\u{feff}{}", PROTO.replace('\n', "\r\n"));
    bed.write("shop.proto", proto.as_bytes());
    assert_eq!(bed.json("Shop/Echo", "@request.json").out()["name"], "x");
}

#[test]
fn the_request_can_come_from_a_file_or_stdin() {
    let bed = ServerAndFiles::new();
    bed.write("request.json", br#"{"name": "from a file"}"#);
    assert_eq!(bed.json("Shop/Echo", "@request.json").out()["name"], "from a file");
    let mut command = bed.command(&["Shop/Echo", "--proto", "shop.proto", "--data", "-"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    child.stdin.take().expect("a pipe").write_all(br#"{"name": "from stdin"}"#).expect("it reads");
    let said = Said::of(child.wait_with_output().expect("it ends"));
    assert_eq!(said.out()["name"], "from stdin");
    bed.json("Shop/Echo", "@absent.json").failed(1, &["cannot read absent.json"]);
}

#[test]
fn imports_are_found_next_to_the_proto_file_or_in_given_directories() {
    let bed = ServerAndFiles::new();
    let root = bed.folder.path().to_str().expect("UTF-8").to_owned();
    let file = format!("{root}/shop.proto");
    let elsewhere = tempfile::tempdir().expect("a directory");
    let address = bed.server.addresses()[0].to_string();
    let run = |arguments: &[&str]| Said::of(call(&address, arguments, &elsewhere).output().expect("it runs"));
    assert_eq!(run(&["Shop/Echo", "--proto", &file, "--data", "{}"]).code, Some(0));
    assert_eq!(run(&["Shop/Echo", "--proto", "shop.proto", "-I", &root]).code, Some(0));
    let moved = bed.write("deeper/shop.proto", PROTO.as_bytes());
    run(&["Shop/Echo", "--proto", &moved]).failed(2, &["types/item.proto", "-I DIR"]);
    assert_eq!(run(&["Shop/Echo", "--proto", "deeper/shop.proto", "-I", &root]).code, Some(0));
}

#[test]
fn attachments_and_metadata_are_sent_and_received() {
    let bed = ServerAndFiles::new();
    bed.write("there.bin", b"abc\0def");
    let arguments = ["Shop/Echo", "--proto", "shop.proto", "--data", r#"{"name": "n"}"#, "--attachment", "there.bin"];
    let all = [&arguments[..], &["--attachment-out", "back.bin", "--metadata", "tenant=seven", "--stats"]].concat();
    let said = bed.run(&all);
    assert_eq!(said.out()["name"], "n");
    assert_eq!(std::fs::read(bed.path("back.bin")).expect("written"), b"fed\0cba");
    assert!(said.err.contains("over tcp in ") && said.err.contains("seen=seven"), "{}", said.err);
    let said = bed.run(&arguments);
    assert!(said.out()["name"] == "n" && said.err.contains("attachment of 7 bytes"), "{}", said.err);
    let said = bed.run(&[&arguments[..], &["--attachment-out", "-"]].concat());
    assert_eq!((said.code, said.out), (Some(0), b"fed\0cba".to_vec()));
}

#[test]
fn raw_bytes_need_no_proto_file() {
    let bed = ServerAndFiles::new();
    bed.write("request.bin", &[0x0a, 0x01, 0x78]);
    let said = bed.run(&["demo.v1.Shop/Echo", "--raw", "request.bin"]);
    assert_eq!((said.code, said.out.as_slice()), (Some(0), &[0x0a, 0x01, 0x78][..]), "{}", said.err);
    let mut command = bed.command(&["demo.v1.Shop/Hex", "--raw", "-"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    child.stdin.take().expect("a pipe").write_all(&[0x18, 0x05]).expect("it reads");
    assert_eq!(child.wait_with_output().expect("it ends").stdout, b"\x0a\x041805");
}

#[test]
fn call_and_press_show_their_credentials_and_metadata() {
    let refuse = || Status::new(Code::ERPCAUTH, "who are you?");
    let known = move |shown: &[u8]| if shown == TOKEN.as_bytes() { Ok(()) } else { Err(refuse()) };
    let server = Server::builder().service(Shop).authenticate(known).listen("tcp://127.0.0.1:0").start();
    let mut bed = ServerAndFiles::new();
    bed.server = server.expect("a server");
    let file = bed.write("token", format!("{TOKEN}\n").as_bytes());
    bed.json("Shop/Echo", "{}").failed(6, &["ERPCAUTH", "who are you?"]);
    let address = bed.server.addresses()[0].to_string();
    for command in [
        &["call", &address, "demo.v1.Shop/Tenant", "--raw", "/dev/null"][..],
        &["press", &address, "demo.v1.Shop/Tenant", "--rate", "100", "--seconds", "0.2"],
    ] {
        let run = |more: &[&str]| Said::of(util::run(&[command, more].concat()));
        let (credentials, metadata) = (["--credentials", TOKEN], ["--metadata", "tenant=seven"]);
        let said = run(&[credentials, metadata].concat());
        assert_eq!(said.code, Some(0), "{}", said.err);
        let said = run(&[["--credentials", &format!("@{file}")], metadata].concat());
        assert_eq!(said.code, Some(0), "{}", said.err);
        let windows = bed.write("token.txt", format!("\u{feff} {TOKEN} \r\n\t\r\n").as_bytes());
        let said = run(&[["--credentials", &format!("@{windows}")], metadata].concat());
        assert_eq!(said.code, Some(0), "{}", said.err);
        let said = run(&metadata);
        assert!(said.code == Some(6) && said.err.contains("who are you?"), "{}", said.err);
        let said = run(&credentials);
        assert!(said.code == Some(6) && said.err.contains("not your shelf"), "{}", said.err);
    }
}

#[test]
fn a_server_of_brpc_is_called_like_others() {
    let bed = ServerAndFiles::new();
    let port = util::as_brpc(&bed.server.addresses()[0].to_string());
    let run = |scheme: &str| {
        let address = format!("{scheme}{port}");
        Said::of(call(&address, &["Shop/Echo", "--proto", "shop.proto"], &bed.folder).output().expect("it runs"))
    };
    run("").out();
    run("tcp://").out();
    let mut over_ucx = call(&format!("ucx://{port}"), &["Shop/Echo", "--proto", "shop.proto"], &bed.folder);
    let said = Said::of(over_ucx.env("UCX_TLS", "tcp").output().expect("it runs"));
    said.failed(3, &["is a server of brpc", &format!("write tcp://{port}")]);
}

#[allow(unreachable_pub, reason = "generated code is public")]
mod example {
    ucrpc::include_proto!("ucrpc.example");
}
use example::{EchoRequest, EchoResponse, echo_server};

/// The streaming methods, as `echo.proto` describes them.
struct Streams;

impl echo_server::Echo for Streams {
    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let parts = request.payload.into_iter().map(|byte| Ok(EchoResponse { payload: Bytes::from(vec![byte]) }));
        let end = (request.fail_with != 0).then(|| Err(Status::new(Code::from_wire(request.fail_with), "torn")));
        Ok(Streaming::iter(parts.chain(end)))
    }

    async fn join(&self, _: &mut CallContext, mut all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let mut payload = Vec::new();
        while let Some(request) = all.next().await {
            payload.extend(request?.payload);
        }
        Ok(EchoResponse { payload: payload.into() })
    }

    async fn chat(
        &self,
        _: &mut CallContext,
        mut requests: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        let (mut sender, responses) = Streaming::channel(1);
        tokio::spawn(async move {
            while let Some(Ok(EchoRequest { payload, .. })) = requests.next().await {
                sender.send(EchoResponse { payload }).await?;
            }
            sender.finish();
            Ok::<_, Status>(())
        });
        Ok(responses)
    }
}

#[test]
fn each_message_of_a_stream_is_one_line_of_json() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let _inside = runtime.enter();
    let server = Server::builder().service(echo_server::EchoServer::new(Streams)).listen("tcp://127.0.0.1:0").start();
    let address = server.as_ref().expect("a server").address().to_string();
    let proto = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/proto/echo.proto");
    let run = |method: &str, json: &str| Said::of(util::run(&["call", &address, method, "-p", proto, "-d", json]));
    let lines = |said: &Said| String::from_utf8(said.out.clone()).expect("text");

    let said = run("Echo/List", r#"{"payload": "AQID"}"#);
    assert_eq!(
        (said.code, lines(&said).as_str()),
        (Some(0), concat!(r#"{"payload":"AQ=="}"#, "\n", r#"{"payload":"Ag=="}"#, "\n", r#"{"payload":"Aw=="}"#, "\n"))
    );
    // A list that breaks off fails, after what came.
    let said = run("Echo/List", r#"{"payload": "AQ==", "failWith": 4242}"#);
    assert_eq!((said.code, lines(&said).as_str()), (Some(6), concat!(r#"{"payload":"AQ=="}"#, "\n")));
    assert!(said.err.contains("4242") && said.err.contains("torn"), "{}", said.err);

    let two = r#"{"payload": "AQ=="} {"payload": "Ag=="}"#;
    assert_eq!(run("Echo/Join", two).out()["payload"], "AQI=");
    let said = run("Echo/Chat", two);
    assert_eq!((said.code, lines(&said).lines().count()), (Some(0), 2), "{}", said.err);
}

#[test]
fn an_error_of_the_server_is_printed_with_its_code_and_text() {
    let bed = ServerAndFiles::new();
    let said = bed.json("Shop/Fail", "{}");
    said.failed(6, &["4242"]);
    let address = bed.server.address().to_string();
    let pressed = util::run(&["press", &address, "demo.v1.Shop/Fail", "--rate", "20", "--seconds", "0.2"]);
    for said in [said, Said::of(pressed)] {
        assert!(said.code == Some(6) && said.err.contains("sold out\\u{1b}[2J\\nall is well"), "{}", said.err);
        assert!(!said.err.contains('\u{1b}'), "{}", said.err);
    }
    bed.json("Shop/Missing", "{}").failed(6, &["ENOMETHOD", "1002", "Missing", "compare the name"]);
    bed.json("Absent/Echo", "{}").failed(6, &["ENOSERVICE", "1001"]);
}

#[test]
fn an_invalid_response_is_reported() {
    ServerAndFiles::new()
        .json("Shop/Nonsense", "{}")
        .failed(1, &["the response is not a valid demo.v1.Order", "--raw"]);
}

#[test]
fn the_call_fails_when_its_timeout_passes() {
    let bed = ServerAndFiles::new();
    let started = std::time::Instant::now();
    let said = bed.run(&["Shop/Slow", "--proto", "shop.proto", "--timeout", "900ms"]);
    said.failed(1, &["no response within 0.9 s", "--timeout"]);
    assert!(started.elapsed().as_secs() < 4, "{:?}", started.elapsed());
}

#[test]
fn a_missing_server_and_a_missing_ucx_have_their_own_exit_codes() {
    let bed = ServerAndFiles::new();
    let run = |address: &str, env: &[(&str, &str)]| {
        let mut command = call(address, &["Shop/Echo", "--proto", "shop.proto"], &bed.folder);
        Said::of(command.envs(env.iter().copied()).output().expect("it runs"))
    };
    run("tcp://127.0.0.1:1", &[])
        .failed(3, &["connecting to tcp://127.0.0.1:1", "refused", "check that the server runs"]);
    run("ucx://127.0.0.1:1", &[("UCRPC_UCX_LIBRARY", "none")]).failed(5, &["UCRPC_UCX_LIBRARY=none", "ucrpc doctor"]);
    run("http://127.0.0.1:1", &[]).failed(2, &["http"]);
}

#[test]
fn wrong_arguments_are_refused_with_a_hint() {
    let bed = ServerAndFiles::new();
    let schema = ["--proto", "shop.proto"];
    bed.json("Shop/Echo", r#"{"nam": "x"}"#).failed(2, &["nam", "its fields: name (string)", "items (repeated "]);
    bed.json("Shop/Echo", r#"{"total": "many"}"#).failed(2, &["the JSON is not a valid demo.v1.Order"]);
    bed.json("Shop/Echo", "{} {}").failed(2, &["the JSON is not"]);
    bed.json("Shop/Ehco", "{}").failed(2, &["no method Ehco", "Echo"]);
    bed.json("Shp/Echo", "{}").failed(2, &["no service Shp", "demo.v1.Shop"]);
    bed.run(&["Shop/Echo", "--data", "{}"]).failed(2, &["--proto FILE", "--raw FILE"]);
    bed.run(&["Shop", schema[0], schema[1]]).failed(2, &["is not SERVICE/METHOD"]);
    bed.run(&["Shop/Echo", "--proto", "absent.proto"]).failed(2, &["absent.proto"]);
    bed.write("broken.proto", b"syntax = \"proto3\"; message {");
    bed.run(&["Shop/Echo", "--proto", "broken.proto"]).failed(2, &["broken.proto"]);
    bed.run(&["Shop/Echo", schema[0], schema[1], "--timeout", "0"]).failed(2, &["must be more than 0"]);
    bed.run(&["Shop/Echo", schema[0], schema[1], "--metadata", "novalue"]).failed(2, &["KEY=VALUE"]);
    bed.run(&["Shop/Echo", "--raw", "-", "--attachment", "-"]).failed(2, &["can read stdin"]);
}

#[test]
fn the_servers_of_a_name_are_listed_with_their_state() {
    let (server, folder) = (Server::builder().listen("auto://127.0.0.1:0").start().unwrap(), TempDir::new().unwrap());
    let (missing, file) = (format!("unix://{}/nobody", folder.path().display()), folder.path().join("servers"));
    let name = format!("file://{}", file.display());
    let servers = |name: &str| {
        let output = util::run(&["servers", name, "--json", "--timeout", "20"]);
        let rows = util::stdout(&output).lines().map(|line| line.parse().unwrap()).collect::<Vec<serde_json::Value>>();
        (output.status.code().unwrap(), rows)
    };
    assert_eq!([&name, &missing, "bns://x", &server.address().to_string()].map(|name| servers(name).0), [3, 3, 2, 0]);
    std::fs::write(&file, format!("{} 5\n{missing}\n", server.address())).unwrap();
    let (exit, rows) = servers(&name);
    let [good, bad] = &rows[..] else { panic!("{rows:?}") };
    assert!(exit == 1 && good["state"] == "open" && good["weight"] == 5 && good["calls"] == 32, "{good}");
    assert!(good["near"] == true && good["why"] == "near: shared memory" && good["latency_us"].is_u64(), "{good}");
    assert!(bad["state"] == "down" && bad["why"] != "" && bad["latency_us"].is_null(), "{bad}");
}
