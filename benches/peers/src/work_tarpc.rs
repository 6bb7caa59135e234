//! The service for real traffic over tarpc with bincode.

use bytes::Bytes;
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use tarpc::context::{self, Context};
use tarpc::server::{BaseChannel, Channel};
use tarpc::tokio_serde::formats::Bincode;

use crate::work::{self, Done, Job, MESSAGE_LIMIT, Method};

/// Lets serde encode a [`Job`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "Job")]
struct JobFields {
    data: Bytes,
    compute_us: u32,
    block_us: u32,
    response_bytes: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct Request(#[serde(with = "JobFields")] Job);

#[tarpc::service]
trait Work {
    async fn run(request: Request) -> Bytes;
    async fn run_apart(request: Request) -> Bytes;
}

#[derive(Clone)]
struct Service;

impl Work for Service {
    async fn run(self, _: Context, request: Request) -> Bytes {
        work::handle(&request.0).data
    }

    async fn run_apart(self, _: Context, request: Request) -> Bytes {
        work::handle(&request.0).data
    }
}

pub(crate) async fn serve() {
    let mut incoming = tarpc::serde_transport::tcp::listen("127.0.0.1:0", Bincode::default).await.expect("a port");
    incoming.config_mut().max_frame_length(MESSAGE_LIMIT);
    println!("{}", incoming.local_addr());
    while let Some(Ok(transport)) = incoming.next().await {
        transport.get_ref().set_nodelay(true).expect("a socket");
        tokio::spawn(BaseChannel::with_defaults(transport).execute(Service.serve()).for_each(|call| async {
            tokio::spawn(call);
        }));
    }
}

pub(crate) async fn connect(address: &str) -> impl work::Client {
    let mut connecting = tarpc::serde_transport::tcp::connect(address, Bincode::default);
    connecting.config_mut().max_frame_length(MESSAGE_LIMIT);
    let transport = connecting.await.expect("connected");
    transport.get_ref().set_nodelay(true).expect("a socket");
    WorkClient::new(tarpc::client::Config::default(), transport).spawn()
}

impl work::Client for WorkClient {
    async fn call(&mut self, method: Method, job: Job) -> Result<Done, String> {
        let response = match method {
            Method::Run => self.run(context::current(), Request(job)).await,
            Method::RunApart => self.run_apart(context::current(), Request(job)).await,
        };
        response.map(|data| Done { data }).map_err(|error| error.to_string())
    }
}
