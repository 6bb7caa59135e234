//! A store's calls, whose blocks lie in a `MemoryRegion`.

use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use tokio::{runtime::Builder, task::JoinSet};
use ucrpc::{
    Bytes, CallContext, Channel, MemoryRegion, Status, Streaming, WaitPolicy,
    raw::Place,
    transport::{ConnectionConfig, ListenConfig},
};

use crate::{
    counting::{CALLS, counted},
    program::{
        self, Shape, TIMEOUT,
        proto::{
            Payload,
            echo_client::EchoClient,
            echo_server::{Echo, EchoServer},
        },
    },
};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Verb {
    Put,
    Get,
    Echo,
}

impl Verb {
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "put" => Some(Self::Put),
            "get" => Some(Self::Get),
            "echo" => Some(Self::Echo),
            _ => None,
        }
    }
}

struct Store(Verb, Bytes);

impl Echo for Store {
    async fn echo(&self, cx: &mut CallContext, request: Payload) -> Result<Payload, Status> {
        let received = cx.take_attachment();
        match self.0 {
            Verb::Put => assert_eq!(received.len(), self.1.len()),
            Verb::Get => cx.set_attachment(self.1.clone()),
            Verb::Echo => cx.set_attachment(received),
        }
        Ok(request)
    }

    async fn chat(&self, _: &mut CallContext, requests: Streaming<Payload>) -> Result<Streaming<Payload>, Status> {
        Ok(requests)
    }
}

async fn call(client: EchoClient, verb: Verb, block: Bytes, calls: usize) {
    for _ in 0..calls {
        let attachment = if verb == Verb::Get { Bytes::new() } else { block.clone() };
        let response = client.echo(Payload::default()).attachment(attachment).await.expect("the call succeeds");
        assert_eq!(response.attachment().len(), if verb == Verb::Put { 0 } else { block.len() });
    }
}

/// Makes the calls of a row, and ends the process.
pub(crate) fn run(verb: Verb, transport: &str, in_flight: usize, size: usize) -> ! {
    let mut cpu = CpuSet::new();
    cpu.set(sched_getcpu());
    sched_setaffinity(None, &cpu).expect("this thread may stay on its CPU");
    for set in [Place::process(), Place::channels()] {
        set.expect("the dispatchers start").any().set_wait_policy(WaitPolicy::Event);
    }

    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let region = MemoryRegion::new(size).expect("memory");
        let block = region.take(0..size).await.expect("the whole region").freeze();

        // Under valgrind, UCX takes seconds to start on a card.
        let mut config = ConnectionConfig::default();
        (config.connect_timeout, config.prove_timeout) = (TIMEOUT, TIMEOUT);
        let server = program::listen(Shape::Bare, transport).service(EchoServer::new(Store(verb, block.clone())));
        let server =
            server.transport(ListenConfig::default().connection(config.clone())).start().expect("the server starts");
        let channel = Channel::builder(server.address()).transport(config).timeout(TIMEOUT);
        let client = EchoClient::new(channel.connect().await.expect("the channel connects"));

        let make_calls = async |calls: usize| {
            let callers = (0..in_flight).map(|_| call(client.clone(), verb, block.clone(), calls / in_flight));
            callers.collect::<JoinSet<_>>().join_all().await;
        };
        make_calls(CALLS / 2).await;
        assert!(region.is_registered(), "this row needs `cargo xtask card`");
        counted(make_calls(CALLS)).await;
        std::process::exit(0)
    })
}
