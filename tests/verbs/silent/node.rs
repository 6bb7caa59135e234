//! A process that serves and calls on one dispatcher, as the lines of its input say.

use std::{
    collections::HashMap,
    io::{Read, Write},
    net::TcpStream,
    sync::Arc,
};

use rustix::process::{Resource, Rlimit, setrlimit};
use testkit::{
    child::{Peer, parent_line},
    wait::until,
};
use tokio::{sync::watch, task::JoinSet};
use ucrpc::{
    Bytes, CallContext, Channel, Server, Status,
    transport::{ConnectionConfig, Dispatcher, DispatcherConfig, ListenConfig, PoolConfig},
};
use ucrpc_http::Http;

use crate::{
    cable::Cable,
    counts::Counts,
    store::{
        self, EchoRequest, EchoResponse, PATIENCE,
        echo_client::EchoClient,
        echo_server::{Echo, EchoServer},
        request,
    },
};

/// The receive quota of a node.
pub const QUOTA: usize = 8 << 20;

/// The test's handle for such a process.
pub struct Node {
    pub process: Peer,
    pub address: String,
}

impl Node {
    /// The process may lock so many MiB. Its card does not give up a lost peer during the test.
    pub fn start(locked_mib: u64) -> Self {
        // A warning of UCX must not pass for an answer.
        let environment =
            [("MEMLOCK_MIB", &*locked_mib.to_string()), ("CARD_RETRY_MS", "600000"), ("UCX_LOG_FILE", "stderr")];
        let mut process = Peer::start_with("silent", "node", &environment);
        Self { address: process.read_address(), process }
    }

    /// Runs a command of [`State::run`], which ends the process if it fails.
    pub fn ask(&mut self, command: &str, to: &str) -> String {
        self.process.write_line(&format!("{to} {command}"));
        self.process.read_line()
    }

    pub fn count(&self, name: &str) -> u64 {
        Counts::of(self.process.pid()).get(name)
    }

    pub fn set_cable(&self, cable: Cable) {
        cable.set(&self.process);
    }

    pub fn page(&self, path: &str) -> String {
        let mut socket = TcpStream::connect(self.address.trim_start_matches("auto://")).expect("it listens");
        write!(socket, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("a request");
        let mut page = String::new();
        socket.read_to_string(&mut page).expect("a page");
        page
    }
}

/// Returns each attachment. A request with a payload first waits for the next signal.
struct Mirror(Arc<watch::Sender<()>>);

impl Echo for Mirror {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if !request.payload.is_empty() {
            self.0.subscribe().changed().await.expect("the sender lives");
        }
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        Ok(EchoResponse::default())
    }
}

/// The channels to one server, each with a description of its first connection, and their calls.
#[derive(Default)]
struct Remote {
    clients: Vec<(EchoClient, String)>,
    calls: JoinSet<()>,
}

struct State {
    dispatcher: Dispatcher,
    signal: Arc<watch::Sender<()>>,
    remotes: HashMap<String, Remote>,
    pattern: Bytes,
}

fn connection() -> ConnectionConfig {
    ConnectionConfig::default().connect_timeout(PATIENCE).prove_timeout(PATIENCE / 2)
}

fn describe(client: &EchoClient) -> String {
    format!("{:?} {}", client.caller().connection_infos().pop().map(|info| info.local), store::path(client))
}

impl State {
    async fn run(&mut self, to: &str, command: &str, numbers: &[usize]) -> String {
        let remote = self.remotes.entry(to.to_owned()).or_default();
        match (command, numbers) {
            // Answers with the paths of the new connections.
            ("connect", &[count]) => {
                let mut paths = Vec::new();
                for _ in 0..count {
                    let channel = Channel::builder(to).on(self.dispatcher.clone()).transport(connection());
                    let channel = channel.timeout(2 * PATIENCE).connect().await.expect("a connection");
                    channel.connected().await.expect("a connection");

                    let client = EchoClient::new(channel);
                    paths.push(store::path(&client));
                    remote.clients.push((client.clone(), describe(&client)));
                }
                return paths.join("|");
            }
            // Starts so many calls on each connection. The server keeps those that are `held` until it gets `release`.
            ("call" | "held", &[calls, len]) => {
                let payload = if command == "held" { "wait" } else { "" };
                for (client, _) in remote.clients.iter().cycle().take(calls * remote.clients.len()) {
                    let at = fastrand::usize(..=QUOTA - len);
                    let sent = self.pattern.slice(at..at + len);
                    // This queues the request before the command is answered.
                    let call = client.echo(request(payload)).attachment(sent.clone()).into_future();
                    remote.calls.spawn(async move {
                        let response = call.await.expect("a call");
                        assert!(*response.attachment() == sent, "wrong bytes");
                    });
                }
            }
            ("await", &[calls]) => until("the calls arrive", || self.signal.receiver_count() == calls).await,
            ("release", []) => self.signal.send_replace(()),
            ("finish", []) => {
                std::mem::take(&mut remote.calls).join_all().await;
                for (client, first) in remote.clients.iter().filter(|(_, first)| first.contains("rc_")) {
                    assert_eq!(describe(client), *first, "a connection over rdma was replaced");
                }
            }
            ("close", []) => drop(self.remotes.remove(to)),
            ("endpoints", []) => return self.dispatcher.stats().ucx_endpoints.to_string(),
            ("sending", []) => return self.dispatcher.stats().ucx_inflight.to_string(),
            ("receiving", []) => return self.dispatcher.pool().stats().receive_in_use.to_string(),
            _ => panic!("there is no command {command} {numbers:?}"),
        }
        String::new()
    }
}

pub async fn main() {
    let bytes = std::env::var("MEMLOCK_MIB").ok().map(|mib| mib.parse::<u64>().expect("a number") << 20);
    setrlimit(Resource::Memlock, Rlimit { current: bytes, maximum: bytes }).expect("the card fakes the limit");

    let config = DispatcherConfig::default().pool(PoolConfig::default().receive_quota(QUOTA as u64));
    let (dispatcher, signal) = (Dispatcher::spawn(config).expect("a dispatcher"), Arc::new(watch::Sender::new(())));
    let server = Server::builder().service(EchoServer::new(Mirror(signal.clone()))).on(dispatcher.clone());
    let server = server.protocol(Http::new().pages(true)).transport(ListenConfig::default().connection(connection()));
    let server = server.listen("auto://127.0.0.1:0").start().expect("a server");
    println!("listening on {}", server.address());

    let period: Vec<u8> = (0..65_537).map(|_| fastrand::u8(..)).collect();
    let mut state = State { dispatcher, signal, remotes: HashMap::new(), pattern: period.repeat(QUOTA >> 16).into() };
    while let Some(line) = tokio::task::spawn_blocking(parent_line).await.expect("no panic") {
        let [to, command, numbers @ ..] = &line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let numbers: Vec<usize> = numbers.iter().map(|word| word.parse().expect("a number")).collect();
        println!("{}", state.run(to, command, &numbers).await);
    }
}
