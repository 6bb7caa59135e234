//! Programs that end as soon as they have written. With TCP the kernel sends the rest, so nothing may be lost over UCX.
//!
//! `UCRPC_RUNS` says how often each runs. With `UCRPC_TEST_RDMA`, they must use verbs.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};
use ucrpc_net::{TcpListener, TcpStream};

/// A busy machine may take long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Tells a child what to do: an address, and how to end.
const TASK: &str = "UCRPC_TEST_TASK";

/// More than the peer's window takes, or than four frames in an emulated guest.
fn large() -> usize {
    if over_verbs() { 1_100_000 } else { 5_000_000 }
}

fn over_verbs() -> bool {
    std::env::var_os("UCRPC_TEST_RDMA").is_some()
}

/// The scheme of each run, and how its program ends.
fn runs(usual: usize) -> impl Iterator<Item = (&'static str, &'static str)> {
    let count = std::env::var("UCRPC_RUNS").map_or(usual, |count| count.parse().unwrap());
    let schemes = if over_verbs() { &["ucx"][..] } else { &["tcp", "ucx"] };
    schemes.iter().flat_map(move |scheme| [(*scheme, "return"), (*scheme, "exit")].into_iter().cycle().take(count))
}

async fn listen(scheme: &str) -> (TcpListener, String) {
    let listener = TcpListener::bind(format!("{scheme}://127.0.0.1:0")).await.unwrap();
    let address = format!("{scheme}://{}", listener.local_addr().unwrap());
    (listener, address)
}

/// Runs `program` in a process of its own.
fn spawn(program: &str, address: &str, end: &str) -> Child {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", program, "--ignored", "--nocapture"]).env(TASK, format!("{address} {end}"));
    child.stdout(Stdio::piped()).spawn().unwrap()
}

/// Runs a child's side of a stream on a runtime that is gone when the process ends.
fn run(program: impl AsyncFnOnce(&str)) {
    let task = std::env::var(TASK).expect("other tests of this file start this one");
    let (address, end) = task.split_once(' ').unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(program(address));
    if end == "exit" {
        std::process::exit(0);
    }
}

#[test]
#[ignore = "needs a test of this file, which starts it"]
fn server() {
    run(async |address| {
        let listener = TcpListener::bind(address).await.unwrap();
        println!("\nlistens on {}", listener.local_addr().unwrap());
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_exact(&mut [0; 7]).await.unwrap();
        stream.write_all(&vec![7; large()]).await.unwrap();
        stream.shutdown().await.unwrap();
    });
}

#[test]
#[ignore = "needs a test of this file, which starts it"]
fn client() {
    run(async |address| TcpStream::connect(address).await.unwrap().write_all(&vec![7; large()]).await.unwrap());
}

/// Expects `len` bytes, and then the end.
async fn read(mut stream: TcpStream, len: usize) {
    let (over, mut all) = (stream.info().unwrap().transport.to_string(), Vec::new());
    assert!(!over_verbs() || over.contains("_verbs/"), "{over}");
    let read = timeout(PATIENCE, stream.read_to_end(&mut all)).await.expect(&over);
    assert!(read.is_ok() && all == vec![7; len], "{over}: {} bytes, then {read:?}", all.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_may_answer_and_exit() {
    for (scheme, end) in runs(10) {
        let mut server = spawn("server", &format!("{scheme}://127.0.0.1:0"), end);
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
        let address = lines.find_map(|line| Some(line.unwrap().strip_prefix("listens on ")?.to_owned())).unwrap();
        let mut stream = TcpStream::connect(format!("{scheme}://{address}")).await.unwrap();
        stream.write_all(b"request").await.unwrap();
        read(stream, large()).await;
        // It ends by itself, and well.
        lines.for_each(drop);
        assert!(server.wait().unwrap().success(), "{scheme}, {end}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_send_and_exit() {
    for (scheme, end) in runs(10) {
        let (listener, address) = listen(scheme).await;
        let client = spawn("client", &address, end);
        read(timeout(PATIENCE, listener.accept()).await.expect("a client").unwrap().0, large()).await;
        assert!(client.wait_with_output().unwrap().status.success(), "{scheme}, {end}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_may_answer_and_close_at_once() {
    for (scheme, _) in runs(4) {
        let (listener, address) = listen(scheme).await;
        let server = tokio::spawn(async move { listener.accept().await?.0.write_all(&[7; 26]).await });
        read(TcpStream::connect(address).await.unwrap(), 26).await;
        server.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_send_all_requests_before_it_reads() {
    const REQUESTS: usize = 40_000;
    // Over TCP, the kernel's buffers decide how many fit.
    for (scheme, _) in runs(1).filter(|(scheme, _)| *scheme == "ucx") {
        let (listener, address) = listen(scheme).await;
        let server = tokio::spawn(async move {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, [0; 16]);
            while stream.read_exact(&mut request).await.is_ok() {
                stream.write_all(&request).await.unwrap();
            }
        });
        let mut stream = TcpStream::connect(address).await.unwrap();
        for _ in 0..REQUESTS {
            timeout(PATIENCE, stream.write_all(&[7; 16])).await.expect("nobody has to read").unwrap();
        }
        stream.shutdown().await.unwrap();
        read(stream, REQUESTS * 16).await;
        server.await.unwrap();
    }
}
