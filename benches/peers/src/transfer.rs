//! The data of large calls in streams, over ucrpc.

use bytes::Bytes;
use ucrpc::{CallContext, Channel, Status, Streaming};

use crate::work::{self, Done, Job};

mod proto {
    ucrpc::include_proto!("ucrpc.transfer");
}
use proto::{
    Length, Piece,
    transfer_client::TransferClient,
    transfer_server::{Transfer, TransferServer},
};

/// The bytes of each message.
const PIECE: u32 = 1 << 20;

struct Service;

impl Transfer for Service {
    async fn upload(&self, _: &mut CallContext, pieces: Streaming<Piece>) -> Result<Length, Status> {
        Ok(Length { bytes: count(pieces).await? })
    }

    async fn download(&self, _: &mut CallContext, length: Length) -> Result<Streaming<Piece>, Status> {
        Ok(cut(length.bytes))
    }
}

pub(crate) fn service() -> impl ucrpc::Service {
    TransferServer::new(Service)
}

fn cut(bytes: u32) -> Streaming<Piece> {
    let piece = move |at: u32| Ok(Piece { data: work::data(bytes).slice(at as usize..bytes.min(at + PIECE) as usize) });
    Streaming::iter((0..bytes).step_by(PIECE as usize).map(piece))
}

async fn count(mut pieces: Streaming<Piece>) -> Result<u32, Status> {
    let mut bytes = 0;
    while let Some(piece) = pieces.next().await {
        bytes += piece?.data.len() as u32;
    }
    Ok(bytes)
}

/// Moves the longer of a job's two directions.
pub(crate) async fn run(channel: Channel, job: Job) -> Result<Done, Status> {
    let (client, sent) = (TransferClient::new(channel), job.data.len() as u32);
    let data = if sent > job.response_bytes {
        let has_arrived = client.upload(cut(sent)).await?.bytes == sent;
        if has_arrived { work::data(job.response_bytes) } else { Bytes::new() }
    } else {
        work::data(count(client.download(Length { bytes: job.response_bytes }).await?).await?)
    };
    Ok(Done { data })
}
