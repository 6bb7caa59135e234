//! The service for real traffic over ucrpc.

use std::time::Duration;

use ucrpc::{CallContext, Channel, Status};
use ucrpc_http::Http;

use crate::{
    program::{self, Shape},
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
    let server = server.service(WorkServer::new(Service)).start().expect("the server starts");
    let address = server.address().to_string();
    println!("{}", if is_grpc { address.replace("tcp://", "http://") } else { address });
    server.stopped().await;
}

pub(crate) async fn connect(address: &str, transport: &str) -> WorkClient {
    let channel = Channel::builder(address).timeout(TIMEOUT).connect().await.expect("the channel connects");
    program::wait_for_transport(&channel, transport, None).await;
    WorkClient::new(channel)
}

impl work::Client for WorkClient {
    async fn call(&mut self, method: Method, job: Job) -> Result<Done, String> {
        let response = match method {
            Method::Run => self.run(job).await,
            Method::RunApart => self.run_apart(job).await,
        };
        response.map(ucrpc::Response::into_message).map_err(|status| status.to_string())
    }
}
