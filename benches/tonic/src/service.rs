//! The service, for tonic and rewritten for ucrpc.

use bytes::Bytes;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};
use ucrpc::CallContext;

use crate::proto::source_server::Source;
use crate::proto::{Batches, Data, rewritten};

pub(crate) struct Service;

fn batches(Batches { count, size }: Batches) -> impl Iterator<Item = Data> {
    let header = Bytes::from(vec![1; if size > 64 { 200 } else { 0 }]);
    let body = Bytes::from(vec![7; size as usize]);
    (0..count).map(move |number| Data { number, header: header.clone(), body: body.clone() })
}

#[tonic::async_trait]
impl Source for Service {
    type GetStream = BoxStream<Data>;
    type ChatStream = Streaming<Data>;

    async fn echo(&self, request: Request<Data>) -> Result<Response<Data>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn get(&self, request: Request<Batches>) -> Result<Response<Self::GetStream>, Status> {
        // tokio's `iter` would yield after every 32 messages, and so shorten tonic's batches.
        Ok(Response::new(Box::pin(futures_util::stream::iter(batches(request.into_inner()).map(Ok)))))
    }

    async fn chat(&self, request: Request<Streaming<Data>>) -> Result<Response<Streaming<Data>>, Status> {
        Ok(Response::new(request.into_inner()))
    }
}

type Replies = Result<ucrpc::Streaming<Data>, ucrpc::Status>;

impl rewritten::source_server::Source for Service {
    async fn echo(&self, _: &mut CallContext, request: Data) -> Result<Data, ucrpc::Status> {
        Ok(request)
    }

    async fn get(&self, _: &mut CallContext, request: Batches) -> Replies {
        Ok(ucrpc::Streaming::iter(batches(request).map(Ok)))
    }

    async fn chat(&self, _: &mut CallContext, requests: ucrpc::Streaming<Data>) -> Replies {
        Ok(requests)
    }
}
