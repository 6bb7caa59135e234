//! The service and its client with tonic. Both have the windows and limits of ucrpc.

use std::net::SocketAddr;

use futures_util::{StreamExt, stream::BoxStream};
use tonic::{
    Request, Response, Status, Streaming,
    codec::CompressionEncoding::Gzip,
    metadata::MetadataMap,
    transport::{Channel, Endpoint, Server, server::TcpIncoming},
};

use crate::{Failure, Mirror, Note};

#[allow(unreachable_pub)]
mod api {
    include!(concat!(env!("OUT_DIR"), "/tonic/interop.rs"));
}

const MIB: u32 = 1 << 20;

pub type TonicClient = api::mirror_client::MirrorClient<Channel>;

pub fn tonic_client(address: SocketAddr) -> TonicClient {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    let endpoint = endpoint.initial_stream_window_size(MIB).initial_connection_window_size(4 * MIB);
    TonicClient::new(endpoint.connect_lazy()).max_decoding_message_size(64 << 20)
}

/// Serves in a task of the current runtime.
pub fn serve_with_tonic(max_frame: Option<u32>) -> SocketAddr {
    serve_as(Server::builder().max_frame_size(max_frame))
}

/// As [`serve_with_tonic`], with the settings of `server` apart from its windows.
pub fn serve_as(server: Server) -> SocketAddr {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a port").with_nodelay(Some(true));
    let address = incoming.local_addr().expect("bound");
    let service = api::mirror_server::MirrorServer::new(Mirror::default()).max_decoding_message_size(64 << 20);
    let server = server.initial_stream_window_size(MIB).initial_connection_window_size(4 * MIB);
    let service = service.accept_compressed(Gzip).send_compressed(Gzip);
    tokio::spawn(server.serve_with_incoming(service, incoming));
    address
}

impl Failure for Status {
    fn new(code: u32, text: String) -> Self {
        Self::new((code as i32).into(), text)
    }
}

fn take_apart(request: Request<Note>) -> (MetadataMap, Note) {
    let (metadata, _, note) = request.into_parts();
    let all = metadata.into_headers();
    let echoed = all.iter().filter(|(key, _)| key.as_str().starts_with("echo"));
    (MetadataMap::from_headers(echoed.map(|(key, value)| (key.clone(), value.clone())).collect()), note)
}

#[tonic::async_trait]
impl api::mirror_server::Mirror for Mirror {
    type RepeatStream = BoxStream<'static, Result<Note, Status>>;
    type ChatStream = Self::RepeatStream;

    async fn echo(&self, request: Request<Note>) -> Result<Response<Note>, Status> {
        let may_compress = request.metadata().contains_key("grpc-accept-encoding");
        let (metadata, note) = take_apart(request);
        let mut response = match self.act::<Status>(note).await {
            Ok(note) => Response::from_parts(metadata, note, Default::default()),
            Err(status) => return Err(Status::with_metadata(status.code(), status.message(), metadata)),
        };
        if may_compress && !response.get_ref().gzip {
            response.disable_compression();
        }
        Ok(response)
    }

    async fn repeat(&self, request: Request<Note>) -> Result<Response<Self::RepeatStream>, Status> {
        let (metadata, note) = take_apart(request);
        Ok(Response::from_parts(metadata, self.clone().repeated(note).boxed(), Default::default()))
    }

    async fn join(&self, notes: Request<Streaming<Note>>) -> Result<Response<Note>, Status> {
        self.clone().joined(notes.into_inner()).await.map(Response::new)
    }

    async fn chat(&self, notes: Request<Streaming<Note>>) -> Result<Response<Self::ChatStream>, Status> {
        Ok(Response::new(self.clone().each(notes.into_inner()).boxed()))
    }
}
