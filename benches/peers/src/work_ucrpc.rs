//! The service for real traffic over ucrpc.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ucrpc::{CallContext, Channel, Status};
use ucrpc_http::Http;

use crate::{
    program::{self, Shape},
    transfer,
    work::{
        self, Done, Job, Method,
        proto::{
            work_client::WorkClient,
            work_server::{Work, WorkServer},
        },
    },
};

/// A call that waits behind slow ones should be timed, and not fail. This is the default of tarpc.
const TIMEOUT: Duration = Duration::from_secs(10);

struct Service;

impl Work for Service {
    async fn run(&self, _: &mut CallContext, job: Job) -> Result<Done, Status> {
        Ok(work::handle(&job))
    }

    async fn run_apart(&self, _: &mut CallContext, job: Job) -> Result<Done, Status> {
        Ok(work::handle(&job))
    }
}

/// With the transport `grpc`, it prints an address for tonic's client.
pub(crate) async fn serve(shape: Shape, transport: &str) {
    let is_grpc = transport == "grpc";
    let server = match is_grpc {
        true => program::listen(shape, "tcp").protocol(Http::new().grpc(true)),
        false => program::listen(shape, transport),
    };
    let server =
        server.service(WorkServer::new(Service)).service(transfer::service()).start().expect("the server starts");
    let address = server.address().to_string();
    println!("{}", if is_grpc { address.replace("tcp://", "http://") } else { address });
    server.stopped().await;
}

/// The channels of a client, and which calls take them.
#[derive(Clone)]
pub(crate) struct Client(Arc<Channels>);

struct Channels {
    /// Quick calls take these in turn.
    quick: Vec<WorkClient>,
    turn: AtomicUsize,
    heavy: WorkClient,
    in_streams: bool,
}

/// benches/README.md describes the layouts.
pub(crate) async fn connect(address: &str, transport: &str, layout: &str) -> Result<Client, String> {
    let connect = async || {
        let channel = Channel::builder(address).timeout(TIMEOUT).connect().await.expect("the channel connects");
        program::wait_for_transport(&channel, transport, None).await;
        WorkClient::new(channel)
    };
    let heavy = connect().await;
    let quick = match layout {
        "one" | "streams" => vec![heavy.clone()],
        "two" => vec![connect().await],
        "many" => futures::future::join_all((0..8).map(|_| connect())).await,
        _ => return Err(format!("{layout} is none of one, two, many and streams")),
    };
    Ok(Client(Arc::new(Channels { quick, turn: AtomicUsize::new(0), heavy, in_streams: layout == "streams" })))
}

async fn call(client: &WorkClient, method: Method, job: Job) -> Result<Done, String> {
    let response = match method {
        Method::Run => client.run(job).await,
        Method::RunApart => client.run_apart(job).await,
    };
    response.map(ucrpc::Response::into_message).map_err(|status| status.to_string())
}

impl work::Client for Client {
    async fn call(&mut self, method: Method, job: Job) -> Result<Done, String> {
        let Channels { quick, turn, .. } = &*self.0;
        call(&quick[turn.fetch_add(1, Relaxed) % quick.len()], method, job).await
    }

    async fn call_heavy(&mut self, method: Method, job: Job) -> Result<Done, String> {
        match self.0.in_streams && job.compute_us + job.block_us == 0 {
            true => transfer::run(self.0.heavy.caller().clone(), job).await.map_err(|status| status.to_string()),
            false => call(&self.0.heavy, method, job).await,
        }
    }
}
