//! The services with ucrpc.

use ucrpc::{CallContext, Code, CompressType, Status, Streaming};
use ucrpc_http::{GrpcChannel, GrpcCode, GrpcTrailers};

use crate::{
    Failure, Mirror, Note, api,
    example::{Record, Text, echo_service_client::EchoServiceClient, echo_service_server::EchoService},
};

impl Failure for Status {
    fn new(code: u32, text: String) -> Self {
        let status = GrpcCode::from_number(code as u8).status(text);
        if status.message() == "with a detail" { status.with_detail(&code) } else { status }
    }
}

fn prepare(cx: &mut CallContext, note: &Note) {
    for (key, value) in cx.metadata().clone().iter().filter(|(key, _)| key.starts_with(b"echo")) {
        cx.response.metadata.append(key.clone(), value.clone()).expect("it has arrived");
    }
    for (key, value) in cx.metadata().clone().iter().filter(|(key, _)| key.starts_with(b"trail")) {
        GrpcTrailers::of(cx).append(&String::from_utf8_lossy(key), value).expect("it has arrived");
    }
    if note.gzip {
        cx.response.compress = CompressType::Gzip;
    }
}

impl api::mirror_server::Mirror for Mirror {
    async fn echo(&self, cx: &mut CallContext, note: Note) -> Result<Note, Status> {
        prepare(cx, &note);
        self.act(note).await.map_err(|status: Status| {
            cx.response
                .metadata
                .iter()
                .fold(status, |status, (key, value)| status.with_metadata(key.clone(), value.clone()))
        })
    }

    async fn repeat(&self, cx: &mut CallContext, note: Note) -> Result<Streaming<Note>, Status> {
        prepare(cx, &note);
        Ok(Streaming::new(self.clone().repeated(note)))
    }

    async fn join(&self, cx: &mut CallContext, notes: Streaming<Note>) -> Result<Note, Status> {
        prepare(cx, &Note::default());
        self.clone().joined(notes).await
    }

    async fn chat(&self, cx: &mut CallContext, notes: Streaming<Note>) -> Result<Streaming<Note>, Status> {
        prepare(cx, &Note::default());
        Ok(Streaming::new(self.clone().each(notes)))
    }
}

impl EchoService for Mirror {
    async fn echo(&self, _: &mut CallContext, text: Text) -> Result<Text, Status> {
        Ok(text)
    }

    async fn keep(&self, _: &mut CallContext, record: Record) -> Result<Record, Status> {
        Ok(record)
    }

    async fn ask(&self, cx: &mut CallContext, text: Text) -> Result<Text, Status> {
        let (what, rest) = text.message.split_once(' ').unwrap_or((&text.message, ""));
        let next = Text { message: rest.to_owned() };
        let own_address = || format!("tcp://{}", cx.peer().connection().and_then(|info| info.local).expect("over TCP"));
        let message = match what {
            "brpc" => EchoServiceClient::connect(own_address()).await?.ask(next).await?.message.message,
            "grpc" => {
                EchoServiceClient::new(GrpcChannel::connect(own_address()).await?).ask(next).await?.message.message
            }
            "identity" => cx.peer().identity::<String>().cloned().unwrap_or_default(),
            "thread" => std::thread::current().name().unwrap_or_default().to_owned(),
            "metadata" => cx.metadata().get(rest).unwrap_or("none").to_owned(),
            "trace" => format!("{:?} {:?}", cx.trace().map(|trace| trace.trace_id), cx.log_id()),
            "code" => return Err(Code::from_wire(rest.parse().expect("a number")).into()),
            "details" => return Err(Status::not_found("").with_metadata("grpc-status-details-bin", &b"\x08\x05"[..])),
            "key" => {
                cx.response.metadata.insert(rest.to_owned(), "a").expect("it is short");
                String::new()
            }
            "attach" => {
                cx.set_attachment(ucrpc::Bytes::from("lost?"));
                String::new()
            }
            "log" => {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
                ucrpc::transport::log!(info, "after a wait");
                String::new()
            }
            _ => panic!("as asked"),
        };
        Ok(Text { message })
    }
}
