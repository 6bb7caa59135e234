//! The service for real traffic over tonic.

use tonic::transport::{Channel, Endpoint, Server, server::TcpIncoming};
use tonic::{Request, Response, Status};

use crate::work::{self, Done, Job, MESSAGE_LIMIT, Method};

mod proto {
    include!(concat!(env!("OUT_DIR"), "/tonic/ucrpc.traffic.rs"));
}

use proto::work_client::WorkClient;
use proto::work_server::{Work, WorkServer};

struct Service;

#[tonic::async_trait]
impl Work for Service {
    async fn run(&self, job: Request<Job>) -> Result<Response<Done>, Status> {
        Ok(Response::new(work::handle(job.get_ref())))
    }

    async fn run_apart(&self, job: Request<Job>) -> Result<Response<Done>, Status> {
        Ok(Response::new(work::handle(job.get_ref())))
    }
}

pub(crate) async fn serve() {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a port").with_nodelay(Some(true));
    println!("http://{}", incoming.local_addr().expect("bound"));
    let service = WorkServer::new(Service).max_decoding_message_size(MESSAGE_LIMIT);
    Server::builder().add_service(service).serve_with_incoming(incoming).await.expect("serving");
}

pub(crate) async fn connect(address: &str) -> WorkClient<Channel> {
    let endpoint = Endpoint::from_shared(address.to_owned()).expect("an address").tcp_nodelay(true);
    WorkClient::new(endpoint.connect().await.expect("connected")).max_decoding_message_size(MESSAGE_LIMIT)
}

impl work::Client for WorkClient<Channel> {
    async fn call(&mut self, method: Method, job: Job) -> Result<Done, String> {
        let response = match method {
            Method::Run => self.run(job).await,
            Method::RunApart => self.run_apart(job).await,
        };
        response.map(Response::into_inner).map_err(|status| status.to_string())
    }
}
