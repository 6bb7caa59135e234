//! Runs the examples as a user would, and checks what they print.
//!
//! `cargo test` builds the examples. To run only this file, run `cargo build --examples` first.

use std::{
    io::{BufRead, BufReader, Read},
    path::Path,
    process::{Command, Output, Stdio},
    sync::mpsc::{self, Receiver},
    time::{Duration, Instant},
};

use rustix::process::Signal;
use testkit::process::Process;
use ucrpc::{Channel, Code, GrpcCode};

#[allow(unreachable_pub, reason = "generated code is public")]
mod api {
    ucrpc::include_proto!("blockstore");
}
use api::{GetRequest, ListRequest, PutRequest, block_store_client::BlockStoreClient};

#[allow(unreachable_pub, reason = "generated code is public")]
mod files {
    ucrpc::include_proto!("files");
}
use files::{Range, files_client::FilesClient};

/// Runs the tests of this example with those of this file, which saves linking one more program.
#[path = "../examples/testing.rs"]
#[allow(dead_code, reason = "its `main` runs as a program")]
mod testing;

/// How long an example may take.
const LIMIT: Duration = Duration::from_secs(60);

fn example(name: &str) -> Command {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("debug/examples").join(name);
    assert!(path.exists(), "{} is missing: run cargo build --examples", path.display());
    Command::new(path)
}

/// A program that is killed with this value.
struct Running {
    child: Process,
    /// The lines of standard output and standard error.
    lines: Receiver<String>,
}

impl Running {
    /// Starts it, and waits until it says `sign`.
    fn start(command: &mut Command, sign: &str) -> Self {
        let mut child = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let (sender, lines) = mpsc::channel();
        let pipes: [Box<dyn Read + Send>; 2] =
            [Box::new(child.stdout.take().expect("piped")), Box::new(child.stderr.take().expect("piped"))];
        for pipe in pipes {
            let sender = sender.clone();
            std::thread::spawn(move || BufReader::new(pipe).lines().try_for_each(|line| sender.send(line.unwrap())));
        }
        let running = Self { child, lines };
        running.says(sign);
        running
    }

    /// Waits until it prints a line with `sign`.
    #[track_caller]
    fn says(&self, sign: &str) {
        let mut before = Vec::new();
        while let Ok(line) = self.lines.recv_timeout(LIMIT) {
            if line.contains(sign) {
                return;
            }
            before.push(line);
        }
        panic!("it did not say {sign}, but {before:#?}");
    }

    /// Sends Ctrl-C, or waits for a program that ends by itself. Returns whether it succeeded.
    fn end(&mut self, interrupt: bool) -> bool {
        if interrupt {
            self.child.signal(Signal::INT);
        }
        self.child.wait_up_to(LIMIT).success()
    }
}

/// Three replicas of the block store, on one host.
struct Cluster {
    folder: tempfile::TempDir,
    replicas: Vec<Running>,
}

impl Cluster {
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("tokens"), "replica among us\nada token of ada\nbob token of bob\n").unwrap();
        let mut cluster = Self { folder, replicas: Vec::new() };
        cluster.replicas = (0..3).map(|number| cluster.replica(number)).collect();
        cluster
    }

    fn address(&self, number: usize) -> String {
        format!("unix://{}/{number}.sock", self.folder.path().display())
    }

    fn replica(&self, number: usize) -> Running {
        let mut command = example("blockstore");
        command.args(["serve", &self.address(number), "--tokens", "tokens", "--dir", &number.to_string()]);
        for peer in (0..3).filter(|peer| *peer != number) {
            command.args(["--peer", &self.address(peer)]);
        }
        Running::start(command.current_dir(self.folder.path()), "listening")
    }

    /// The client of a tenant, which knows these replicas.
    fn client(&self, tenant: &str, replicas: &[usize], arguments: &[&str]) -> Command {
        let servers: Vec<String> = replicas.iter().map(|number| self.address(*number)).collect();
        let mut command = example("blockstore");
        command.args(arguments).current_dir(self.folder.path());
        command.env("BLOCKSTORE", servers.join(",")).env("BLOCKSTORE_TOKEN", format!("token of {tenant}"));
        command
    }

    fn run(&self, tenant: &str, replicas: &[usize], arguments: &[&str]) -> Output {
        self.client(tenant, replicas, arguments).output().expect("it starts")
    }

    /// Stores a block for Ada, and returns its id.
    fn put(&self, content: &[u8]) -> String {
        std::fs::write(self.folder.path().join("block"), content).expect("a file");
        text(&self.run("ada", &[0, 1, 2], &["put", "block"])).trim().to_owned()
    }
}

#[track_caller]
fn text(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout.clone()).expect("text")
}

#[track_caller]
fn assert_refused(output: &Output, reason: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(reason), "{said}");
    assert!(output.stdout.is_empty());
}

/// Runs an example that ends by itself, and compares its output with `lines`.
#[track_caller]
fn assert_prints(name: &str, lines: &[&str]) {
    let printed = text(&example(name).output().expect("it starts"));
    assert_eq!(printed.lines().collect::<Vec<_>>(), lines);
}

#[test]
fn hello_greets() {
    assert_prints("hello", &["Hello, world!"]);
}

#[test]
fn streams_of_all_three_kinds_arrive() {
    assert_prints("streams", &["split: one", "split: two", "count: 3", "shout: PING", "shout: PONG"]);
}

#[test]
fn tls_names_one_client_and_refuses_the_other() {
    assert_prints("tls", &["Hello, ada.example!", "without a certificate: connection refused"]);
}

#[test]
fn grpc_and_json_reach_the_same_handler() {
    let json = r#"{"greeting":"Hello, world, over http!"}"#;
    assert_prints("grpc", &["Hello, world, over brpc!", "Hello, world, over grpc!", json]);
}

#[test]
fn interceptors_admit_one_call_and_refuse_the_other() {
    assert_prints("interceptors", &["fr: served by node7", "Bonjour, Ada!", "la: invalid argument: unknown language"]);
}

#[test]
fn the_details_of_an_error_arrive_over_both_protocols() {
    let error = |protocol| format!("{protocol}: invalid argument: the request is not valid");
    let detail = "  name must not be empty";
    assert_prints("error_details", &[&error("ucrpc"), detail, &error("grpc"), detail]);
}

/// The ids of a span that the example `traces` has printed.
struct Span<'a> {
    trace: &'a str,
    id: &'a str,
    parent: &'a str,
}

impl<'a> Span<'a> {
    #[track_caller]
    fn find(printed: &'a str, start: &str) -> Self {
        let line = printed.lines().find(|line| line.starts_with(start));
        let line = line.unwrap_or_else(|| panic!("{start} is not in {printed}"));
        let field = |key| line.split(' ').find_map(|word| word.strip_prefix(key)).expect("a span has this field");
        Self { trace: field("trace="), id: field("span="), parent: field("parent=") }
    }

    fn is_child_of(&self, parent: &Self) -> bool {
        self.trace == parent.trace && self.parent == parent.id
    }
}

#[test]
fn the_span_of_a_server_is_a_child_of_the_span_of_its_client() {
    // Variables of OpenTelemetry could switch sampling off.
    let printed = text(&example("traces").env_remove("OTEL_TRACES_SAMPLER").output().expect("it starts"));
    let span = |start| Span::find(&printed, start);
    let (client, server) = (span("Client hello.Greeter/Greet ok"), span("Server hello.Greeter/Greet ok"));
    assert!(server.is_child_of(&client), "{printed}");
    assert!(span("Internal compose ok").is_child_of(&server), "{printed}");

    let failed = span("Client hello.Greeter/Greet failed");
    assert!(span("Server hello.Greeter/Greet failed").is_child_of(&failed), "{printed}");
    assert_ne!(failed.trace, client.trace);
    assert_eq!(printed.lines().count(), 5, "{printed}");
}

#[test]
fn serde_types_take_the_place_of_protobuf() {
    assert_prints("without_protobuf", &["17 / 5: 3, remainder 2", "17 / 0: invalid argument: the divisor is 0"]);
}

#[test]
fn testing_calls_in_memory() {
    assert_prints("testing", &["Hello, Ada! (mem)"]);
}

#[test]
fn the_block_store_keeps_its_blocks_when_a_replica_dies_and_shows_them_to_their_tenant_alone() {
    let mut cluster = Cluster::start();
    let all = [0, 1, 2];
    let mut watcher = Running::start(&mut cluster.client("ada", &[2], &["watch"]), "watching");

    let large = vec![7; 1 << 20];
    let first = cluster.put(&large);
    watcher.says(&first);
    assert_eq!(cluster.run("ada", &all, &["get", &first]).stdout, large);
    assert_refused(&cluster.run("bob", &all, &["get", &first]), "no such block");
    assert_eq!(text(&cluster.run("bob", &all, &["list"])), "");
    assert_refused(&cluster.run("eve", &all, &["list"]), "unknown token");
    assert_refused(&cluster.run("ada", &all, &["get", "../../tokens"]), "64 hexadecimal digits");

    // One replica is killed, and misses a block.
    drop(cluster.replicas.remove(0));
    let second = cluster.put(b"small");
    watcher.says(&second);
    let mut expected = [format!("{first} {}\n", large.len()), format!("{second} 5\n")];
    expected.sort();
    assert_eq!(text(&cluster.run("ada", &all, &["list"])), expected.concat());
    // It starts again, and gets the block from the others.
    let again = cluster.replica(0);
    cluster.replicas.push(again);
    assert_eq!(cluster.run("ada", &[0], &["get", &second]).stdout, b"small");
    assert!(cluster.folder.path().join("0/ada").join(&second).exists());

    // The open stream of the watcher does not hold up the end of its server.
    let stopped = Instant::now();
    for replica in &mut cluster.replicas {
        assert!(replica.end(true));
    }
    assert!(stopped.elapsed() < Duration::from_secs(8), "{:?}", stopped.elapsed());
    assert!(!watcher.end(false), "a list of new blocks that stops early is not complete");
    watcher.says("ELOGOFF");
}

/// The replicas name a tenant in the metadata when they call each other. A tenant may try that, too.
#[tokio::test]
async fn a_client_with_the_token_of_one_tenant_cannot_act_as_another() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start();
    let client = |token: &str| {
        let channel = Channel::builder(cluster.address(0)).credentials(token.to_owned()).connect_lazy();
        channel.map(BlockStoreClient::new)
    };
    let (ada, bob) = (client("token of ada")?, client("token of bob")?);
    let secret = bob.put(PutRequest {}).attachment(b"of bob".to_vec()).await?.id.clone();

    let stolen = ada.get(GetRequest { id: secret.clone() }).metadata("tenant", "bob").await;
    assert_eq!(stolen.expect_err("it belongs to Bob").code(), Code::ENOENT);
    let mut seen = ada.list(ListRequest::default()).metadata("tenant", "bob").await?;
    assert!(seen.next().await.is_none());
    ada.put(PutRequest {}).attachment(b"of ada".to_vec()).metadata("tenant", "bob").await?;

    let mut blocks = bob.list(ListRequest::default()).await?;
    assert_eq!(blocks.next().await.transpose()?.map(|block| block.id), Some(secret));
    assert!(blocks.next().await.is_none(), "Ada has written for Bob");
    Ok(())
}

#[test]
fn a_replica_that_reaches_no_other_one_claims_neither_that_a_list_is_complete_nor_that_a_block_is_missing() {
    let mut cluster = Cluster::start();
    cluster.put(b"small");
    cluster.replicas.truncate(1);
    let too_few = |arguments: &[&str]| assert_refused(&cluster.run("ada", &[0], arguments), "too few replicas");
    too_few(&["list"]);
    too_few(&["get", &"0".repeat(64)]);
    std::fs::write(cluster.folder.path().join("block"), "another").expect("a file");
    too_few(&["put", "block"]);
}

#[test]
fn files_arrive_complete_even_through_the_gateway() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let model = testkit::calls::bytes_of(1, (20 << 20) + 7);
    std::fs::create_dir(path("served")).expect("a folder");
    std::fs::write(path("served/model"), &model).expect("a file");
    let [inside, outside] = ["inside.sock", "outside.sock"].map(|name| format!("unix://{}", path(name)));
    let _server = Running::start(example("files").args(["serve", &inside, &path("served")]), "listening");

    let said = text(&example("files").args(["get", &inside, "model", &path("copy")]).output().expect("it starts"));
    assert!(said.starts_with(&format!("{} bytes over unix", model.len())), "{said}");
    assert!(std::fs::read(path("copy")).expect("a file") == model, "the copy differs");

    let _gateway = Running::start(example("gateway").args([&outside, &inside]), "listening");
    let client = FilesClient::new(Channel::builder(outside).timeout(LIMIT).connect_lazy().expect("an address"));
    let read = |name: &str| client.read(Range { name: name.into(), start: 5, end: None }).blocking();
    assert!(read("model").expect("a block").attachment() == &model[5..], "the block differs");
    let kinds = ["other", "../copy", &path("copy")].map(|name| read(name).expect_err("no such file").kind());
    assert_eq!(kinds, [GrpcCode::NotFound, GrpcCode::InvalidArgument, GrpcCode::InvalidArgument]);
}
