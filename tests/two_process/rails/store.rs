//! The README's store, as a peer that takes commands on stdin. It counts the calls that fail, and ends if it gets a wrong byte.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::Mutex,
    time::{Duration, Instant},
};

use ucrpc::{
    Bytes, CallContext, Channel, Server, Status,
    raw::{
        client::{RetryOn, RetryPolicy},
        service::StreamOffer,
        streaming::StreamConfig,
    },
    transport::{ConnectionConfig, ListenConfig},
};

use super::host;

#[allow(unreachable_pub, reason = "generated code is public")]
mod api {
    ucrpc::include_proto!("store");
}
use api::{
    Done, Key,
    store_client::StoreClient,
    store_server::{Store, StoreServer},
};

/// The name of such a peer.
pub(crate) const ROLE: &str = "store";

/// An emulated guest on a busy host misses the default.
const PROVE_TIMEOUT: Duration = Duration::from_secs(30);

const CALL_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Default)]
struct Memory(Mutex<HashMap<String, Bytes>>);

impl Store for Memory {
    async fn put(&self, cx: &mut CallContext, key: Key) -> Result<Done, Status> {
        if let Ok(offer) = StreamOffer::from_context(cx) {
            let mut stream = offer.accept(cx, StreamConfig::default())?;
            tokio::spawn(async move {
                while let Some(Ok(message)) = stream.next().await {
                    _ = stream.send(message).await;
                }
            });
        }

        self.0.lock().unwrap().insert(key.name, cx.take_attachment());
        Ok(Done {})
    }

    async fn get(&self, cx: &mut CallContext, key: Key) -> Result<Done, Status> {
        let value = self.0.lock().unwrap().get(&key.name).cloned();
        cx.set_attachment(value.ok_or_else(|| Status::not_found("no such key"))?);
        Ok(Done {})
    }
}

#[tokio::main]
pub(crate) async fn main() {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    println!("@up");
    let mut servers = Vec::new();
    let mut clients = Vec::new();
    let number = |word: &str| word.parse::<usize>().expect("a number");

    for line in std::io::stdin().lines().map_while(Result::ok) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["serve", address] => {
                let service = StoreServer::new(Memory::default());
                let builder =
                    Server::builder().concurrent(true).transport(ListenConfig::default().connection(patient()));
                let server = builder.service(service).listen(address).start().expect("a server");
                println!("@serving\taddr={}", server.address());
                servers.push(server);
            }
            ["open", address] => clients.push(open(address, patient())),
            ["open", address, "hastily"] => {
                clients.push(open(address, unwatched().connect_timeout(Duration::from_secs(40))))
            }
            ["open", address, "defaults"] => {
                clients.push(StoreClient::new(Channel::builder(address).connect_lazy().expect("an address")))
            }
            ["stream"] => echo_in_stream(clients.last().expect("a client")).await,
            ["trade", ref lengths @ ..] => {
                let values = lengths.iter().map(|len| ((*len).to_owned(), fresh(number(len))));
                trade(clients.last().expect("a client"), values).await;
            }
            ["files", folder, bytes] => {
                trade(clients.last().expect("a client"), files(folder.into(), number(bytes))).await
            }
            ["load", library] => host::load(library),
            ["sides"] => println!("@sides\topen={}", servers[0].stats().side_connections),
            ["status"] => report_status(),
            ["quit"] => break,
            _ => panic!("unknown command {line:?}"),
        }
    }
}

/// While Soft-RoCE answers a long read, an emulated guest's kernel does nothing else, and looks like a lost host.
fn unwatched() -> ConnectionConfig {
    let mut config = ConnectionConfig::default();
    config.keepalive = None;
    config.frame_timeout = CALL_TIMEOUT;
    config
}

/// Gives a handshake time for all paths.
fn patient() -> ConnectionConfig {
    unwatched().connect_timeout(Duration::from_secs(400))
}

fn open(address: &str, config: ConnectionConfig) -> StoreClient<Channel> {
    // Retries would hide failures.
    let mut never = RetryPolicy::default();
    never.on = RetryOn::Never;

    let builder = Channel::builder(address).transport(config.prove_timeout(PROVE_TIMEOUT));
    StoreClient::new(builder.timeout(CALL_TIMEOUT).retry(never).connect_lazy().expect("an address"))
}

/// A new buffer with new bytes. Their period is a prime, so a misplaced fragment shows.
fn fresh(len: usize) -> Bytes {
    let mut period = [0; 4099];
    fastrand::fill(&mut period);
    Bytes::from(period.repeat(len.div_ceil(period.len()))).slice(..len)
}

/// Files below a folder with their contents, until there are so many `bytes`. It skips the largest, whose reads take an emulated guest too long.
fn files(folder: PathBuf, mut bytes: usize) -> impl Iterator<Item = (String, Bytes)> {
    let mut paths = vec![folder];
    std::iter::from_fn(move || {
        while bytes > 0 {
            let path = paths.pop().expect("the folder has enough bytes");
            if path.is_dir() {
                paths.extend(std::fs::read_dir(path).expect("a folder").map(|entry| entry.expect("an entry").path()));
            } else if path.metadata().is_ok_and(|file| file.len() < 32 << 20) {
                let content = std::fs::read(&path).expect("a file");
                bytes = bytes.saturating_sub(content.len());
                return Some((path.display().to_string(), content.into()));
            }
        }
        None
    })
}

/// Puts and gets each value, and reports the failures and the connection.
async fn trade(client: &StoreClient<Channel>, values: impl Iterator<Item = (String, Bytes)>) {
    let start = Instant::now();
    let mut failures = Vec::new();
    let mut count = 0;

    for (name, value) in values {
        let key = Key { name };
        let put_and_get = async {
            client.put(key.clone()).attachment(value.clone()).await?;
            client.get(key.clone()).await
        };
        match put_and_get.await {
            Ok(reply) => assert!(*reply.attachment() == value, "the bytes of {} have changed", key.name),
            Err(status) => failures.push(status.to_string()),
        }
        count += 1;
    }

    let info = client.caller().connection_infos().into_iter().next();
    let transport = info.as_ref().map(|info| info.transport.to_string()).unwrap_or_default();
    let reason = info.and_then(|info| info.fallback_reason).map(|reason| reason.to_string()).unwrap_or_default();
    println!(
        "@traded\tvalues={count}\tfailed={}\terrors={failures:?}\ttransport={transport}\treason={reason}\tms={}",
        failures.len(),
        start.elapsed().as_millis()
    );
}

async fn echo_in_stream(client: &StoreClient<Channel>) {
    let start = Instant::now();
    let (_, mut stream) = client.put(Key::default()).open_stream(StreamConfig::default()).await.expect("a stream");
    let opened_after = start.elapsed();

    let value = fresh(12_000);
    stream.send(value.clone()).await.expect("it is open");
    assert!(stream.next().await.expect("an echo").expect("a message") == value, "the bytes have changed");
    println!("@streamed\topened_after={opened_after:?}");
}

fn report_status() {
    let status = std::fs::read_to_string("/proc/self/status").expect("proc");
    let value =
        |name| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()).expect("a line");
    let descriptors = std::fs::read_dir("/proc/self/fd").expect("proc").count();
    println!("@status\tpinned_kib={}\tthreads={}\tfds={descriptors}", value("VmPin:"), value("Threads:"));
}
