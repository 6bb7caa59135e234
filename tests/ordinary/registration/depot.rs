//! A server in another process that receives into a region, tells its counters, and can be stopped.

use std::{
    ops::Deref,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures_util::FutureExt;
use rustix::process::{Signal, getpid, kill_process};
use testkit::wait::Wait;
use ucrpc::{
    Bytes, CallContext, Channel, Dispatcher, DispatcherConfig, MemoryRegion, RecvBuf, Server, Status, Streaming,
    transport::{ListenConfig, MemoryStats, spawn_local},
};

use super::bed::{self, MIB, PATIENCE, ask, limit_locked_memory, patient, pattern};
use crate::case::{
    EchoRequest, EchoResponse, Over, Peer, SHM, VERBS,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
    parent_line,
};

/// The length of each piece of a list.
pub const PIECE: usize = 4096;

/// The length of a piece that travels alone over every lane of UCX.
pub const LARGE_PIECE: usize = 256 << 10;

/// What the owner of a range writes into it when it has the range back.
pub const MARK: u8 = 0xa5;

/// The default leaves too little room for the largest attachments and their messages.
const MAX_MESSAGE: usize = 80 * MIB;

/// The counters of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Of regions and of any other memory.
    pub registrations: u64,
    pub fallback_copies: u64,
    pub list_copies: u64,
}

impl Counts {
    fn now() -> Self {
        let MemoryStats { registrations, single_registrations, fallback_copies, list_copies, .. } = MemoryStats::now();
        Self { registrations: registrations + single_registrations, fallback_copies, list_copies }
    }

    fn since(self, before: Self) -> Self {
        Self {
            registrations: self.registrations - before.registrations,
            fallback_copies: self.fallback_copies - before.fallback_copies,
            list_copies: self.list_copies - before.list_copies,
        }
    }
}

pub const PATIENTLY: Wait = Wait::up_to(PATIENCE).every(Duration::from_millis(2));

/// The length of a transfer that is interrupted. Over TCP, it must not fit into the buffers of the sockets.
pub fn late_len(over: &Over) -> usize {
    if over.name == VERBS.name { MIB / 2 } else { 16 * MIB }
}

fn dispatcher(over: &Over) -> Dispatcher {
    // With a limit, UCX's queues are short, and it starts much faster under emulation.
    limit_locked_memory((over.name == VERBS.name).then_some(512));
    let config = if over.name == SHM.name { DispatcherConfig::default() } else { bed::config() };
    Dispatcher::spawn(config).expect("a dispatcher")
}

/// The payload of a request says what to do.
struct Service {
    region: MemoryRegion,
    late: Bytes,
    /// How many attachments were `late`, and how many were not.
    intact: AtomicU64,
    changed: AtomicU64,
}

impl Service {
    /// Receives the attachment into the pages of the region from the last one to the first, and sends those back.
    async fn echo_list(&self, context: &mut CallContext, piece: usize) -> Result<(), Status> {
        let pages =
            (0..self.region.size() / piece).rev().map(|page| self.region.take(page * piece..(page + 1) * piece));
        let mut list = Vec::new();
        for page in pages {
            list.push(page.await?);
        }
        let list = context.receive_attachment_list(list).await?;
        context.set_attachment(list.into_iter().map(RecvBuf::freeze).collect::<Vec<_>>());
        Ok(())
    }

    /// Starts to receive the attachment, gives that up, and marks the range as soon as it is back.
    async fn abandon(&self, context: &mut CallContext) -> Result<(), Status> {
        let range = 0..context.attachment_len();
        let buffer = self.region.take(range.clone()).await?;
        assert!(context.receive_attachment(buffer).now_or_never().is_none(), "the attachment is still at the client");
        self.region.take(range).await?.fill(MARK);
        Ok(())
    }
}

impl Echo for Service {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let mut numbers = Vec::new();
        match &request.payload[..] {
            b"drop" => {}
            b"list" => self.echo_list(context, PIECE).await?,
            b"large list" => self.echo_list(context, LARGE_PIECE).await?,
            b"abandon" => self.abandon(context).await?,
            b"region" => {
                let buffer = self.region.alloc(context.attachment_len()).await?;
                let received = context.receive_attachment(buffer).await?;
                assert!(self.region.offset_of(&received).is_some());
                context.set_attachment(received);
            }
            b"padded" => {
                let buffer = self.region.alloc(context.attachment_len()).await?;
                let received = context.receive_attachment(buffer).await?.freeze();
                let padding = self.late.slice(received.len()..6 * MIB);
                context.set_attachment(vec![received, padding]);
            }
            command @ (b"stop" | b"stop in a list") => {
                let piece = if command == b"stop" { self.late.len() } else { LARGE_PIECE };
                context.set_attachment(
                    self.late.chunks(piece).map(|piece| self.late.slice_ref(piece)).collect::<Vec<_>>(),
                );
                // The task runs after the dispatcher has begun to send the response.
                spawn_local(async { kill_process(getpid(), Signal::STOP).expect("this process") })?;
            }
            b"compare" => {
                let counter = if *context.attachment() == self.late { &self.intact } else { &self.changed };
                counter.fetch_add(1, Relaxed);
            }
            b"compared" => numbers = vec![self.intact.load(Relaxed), self.changed.load(Relaxed)],
            b"marked" => numbers.push(is_marked(&self.region.take(0..self.late.len()).await?).into()),
            b"registered" => numbers.push(self.region.is_registered().into()),
            b"counts" => {
                let Counts { registrations, fallback_copies, list_copies } = Counts::now();
                numbers = vec![registrations, fallback_copies, list_copies];
            }
            _ => {
                let attachment = context.take_attachment();
                context.set_attachment(attachment);
                return Ok(EchoResponse { payload: request.payload });
            }
        }
        Ok(EchoResponse { payload: numbers.into_iter().flat_map(u64::to_le_bytes).collect() })
    }

    async fn chat(&self, _: &mut CallContext, _: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        unreachable!("no case opens a stream")
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        unreachable!("no case opens a stream")
    }

    async fn join(&self, _: &mut CallContext, _: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        unreachable!("no case opens a stream")
    }
}

pub fn is_marked(bytes: &[u8]) -> bool {
    bytes.chunks(PIECE).all(|piece| *piece == [MARK; PIECE][..piece.len()])
}

/// The process of a [`Depot`]. It reads the size of its region and how it receives attachments, and prints its address.
pub async fn depot(over: &'static Over) {
    let region = MemoryRegion::new(parent_line().expect("a size").parse().expect("a number")).expect("memory");
    let service = Service { region, late: pattern(late_len(over), 1), intact: 0.into(), changed: 0.into() };
    let mut listen = ListenConfig::default();
    listen.connection = patient();
    let mut server = Server::builder().service(EchoServer::new(service)).on(dispatcher(over)).transport(listen);
    if parent_line().expect("a mode") == "OnDemand" {
        server = server.attachments_on_demand("ucrpc.example.Echo", "Echo");
    }
    let server = server.max_message(MAX_MESSAGE).listen(over.listen).start().expect("a server");
    println!("{}", server.address());
    tokio::task::spawn_blocking(parent_line).await.expect("no panic");
}

/// When the server receives attachments.
#[derive(Debug, Clone, Copy)]
pub enum Receives {
    AtOnce,
    OnDemand,
}

/// The server, and a client of it. Dropping it kills the server's process.
pub struct Depot {
    stub: EchoClient,
    pub on: Dispatcher,
    pub address: String,
    process: Peer,
}

impl Depot {
    /// Over verbs, this waits until the server's region of `size` bytes is registered.
    pub async fn start(over: &Over, size: usize, receives: Receives) -> Self {
        let mut process = Peer::start(over.name, "depot");
        process.write_line(&size.to_string());
        process.write_line(&format!("{receives:?}"));
        let (on, address) = (dispatcher(over), process.read_line());
        let channel = Channel::builder(address.as_str()).on(&on).transport(patient());
        let channel = channel.max_message(MAX_MESSAGE).timeout(5 * PATIENCE).connect().await.expect("a connection");
        channel.connected().await.expect("a connection");
        assert_eq!(channel.transports(), [over.transport]);
        let depot = Self { stub: EchoClient::new(channel), on, address, process };
        if over.name == VERBS.name && size > 0 {
            let is_registered = async || depot.numbers("registered").await != [0];
            PATIENTLY.every(Duration::from_millis(20)).asking("the server registers its region", is_registered).await;
        }
        depot
    }

    pub async fn numbers(&self, command: &'static str) -> Vec<u64> {
        let response = self.echo(ask(command)).await.unwrap_or_else(|status| panic!("{command}: {status}"));
        response.payload.chunks(8).map(|bytes| u64::from_le_bytes(bytes.try_into().expect("8 bytes"))).collect()
    }

    /// The counters of this process and of the server.
    pub async fn counts(&self) -> [Counts; 2] {
        let [registrations, fallback_copies, list_copies] = self.numbers("counts").await[..] else {
            panic!("3 numbers")
        };
        [Counts::now(), Counts { registrations, fallback_copies, list_copies }]
    }

    /// What `work` adds to the counters of this process and of the server.
    pub async fn cost_of(&self, what: &str, work: impl Future<Output = ()>) -> [Counts; 2] {
        let before = self.counts().await;
        println!("{what}: begins with {before:?}");
        work.await;
        let after = self.counts().await;
        println!("{what}: ends with {after:?}");
        [0, 1].map(|side| after[side].since(before[side]))
    }

    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    pub fn is_stopped(&self) -> bool {
        bed::status(self.process.pid(), "State:") == "T"
    }

    /// Keeps the server running until `work` is done. It may not have stopped itself yet.
    pub async fn resume_for<T>(&self, work: impl Future<Output = T>) -> T {
        let resume = PATIENTLY.until("the server", || {
            self.signal(Signal::CONT);
            false
        });
        tokio::select! {
            output = work => output,
            () = resume => unreachable!("it never ends"),
        }
    }
}

impl Deref for Depot {
    type Target = EchoClient;

    fn deref(&self) -> &EchoClient {
        &self.stub
    }
}
