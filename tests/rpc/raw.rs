//! Callers and services without generated code, and memory that belongs to others.

use std::sync::Arc;

use bytes::Bytes;
use testkit::{calls::bytes_of, wait::eventually};
use ucrpc::raw::call::{MethodName, RawMessage, Reply};
use ucrpc::raw::client::{Call, RawCaller};
use ucrpc::raw::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor};
use ucrpc::raw::streaming::ServedStream;
use ucrpc::raw::wire::MessageBuf;
use ucrpc::{CallContext, Channel, Code, RecvBuf, Server, ServerBuilder, Service, Status, Streaming};

use crate::bed::{Bed, Case, cases};

pub const CASES: &[Case] = cases![
    streams_carry_bytes_that_are_no_protobuf,
    a_list_needs_no_generated_message,
    attachments_arrive_in_foreign_memory,
];

/// Returns what it gets. `Echo` receives its attachment into foreign memory.
pub struct Plain;

impl Plain {
    pub fn server() -> ServerBuilder {
        Server::builder().service(Self).attachments_on_demand("raw.Plain", "Echo")
    }

    pub fn call<Req, Resp>(channel: &Channel, method: &'static str, request: Req) -> Call<Channel, Req, Resp> {
        Call::new(channel.clone(), MethodName::from_static("raw.Plain", method), request)
    }

    pub fn echo(channel: &Channel) -> Call<Channel, RawMessage, RawMessage> {
        Self::call(channel, "Echo", RawMessage(NO_PROTOBUF))
    }

    async fn serve(context: &mut CallContext, method: &str, message: Bytes) -> Result<MessageBuf, Status> {
        if method == "Echo" {
            let buffer = RecvBuf::from_owner(vec![0; context.attachment_len()].into_boxed_slice());
            let attachment = context.receive_attachment(buffer).await?;
            context.set_attachment(attachment);
            return Ok(MessageBuf::copy_from_slice(&message, 0));
        }
        let mut stream = ServedStream::accept::<RawMessage>(context)?;
        match method {
            "Chat" => {
                let requests = stream.requests::<RawMessage>();
                stream.send(context, requests).await
            }
            "Fail" => {
                let messages = [Ok(RawMessage(message)), Err(Status::new(Code::EIO, "as asked"))];
                stream.send(context, Streaming::iter(messages)).await
            }
            _ => {
                let requests = stream.requests();
                let joined = stream.run(collect(requests)).await??.concat();
                stream.reply(&RawMessage(joined.into()))
            }
        }
    }
}

impl Service for Plain {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &ServiceDescriptor {
            name: "raw.Plain",
            methods: &[
                MethodDescriptor { name: "Echo", client_streaming: false, server_streaming: false },
                MethodDescriptor { name: "Chat", client_streaming: true, server_streaming: true },
                MethodDescriptor { name: "Fail", client_streaming: false, server_streaming: true },
                MethodDescriptor { name: "Join", client_streaming: true, server_streaming: false },
            ],
        }
    }

    fn call(&self, method: MethodId, mut context: CallContext, message: Bytes) -> ReplyFuture {
        let name = self.descriptor().methods[method.0 as usize].name;
        Box::pin(async move { Reply { result: Self::serve(&mut context, name, message).await, context } })
    }
}

const NO_PROTOBUF: Bytes = Bytes::from_static(b"\xff\xff\xff");

async fn collect(mut messages: Streaming<RawMessage>) -> Result<Vec<Bytes>, Status> {
    let mut all = Vec::new();
    while let Some(message) = messages.next().await {
        all.push(message?.0);
    }
    Ok(all)
}

/// Calls each method that has a stream.
pub async fn check_streams(channel: &Channel) {
    let sent = vec![NO_PROTOBUF, Bytes::new(), bytes_of(1, 5000), bytes_of(2, 300_000)];
    let requests = || Streaming::iter(sent.clone().into_iter().map(RawMessage).map(Ok));
    let chat = Plain::call::<_, Streaming<RawMessage>>(channel, "Chat", requests()).await.unwrap();
    assert!(collect(chat).await.unwrap() == sent);
    let joined = Plain::call::<_, RawMessage>(channel, "Join", requests()).await.unwrap();
    assert!(joined.message.0 == sent.concat());
    let mut failing = Plain::call::<_, Streaming<RawMessage>>(channel, "Fail", RawMessage(NO_PROTOBUF)).await.unwrap();
    assert_eq!(failing.next().await.unwrap().unwrap().0, NO_PROTOBUF);
    assert_eq!(failing.next().await.unwrap().unwrap_err().code(), Code::EIO);
}

fn streams_carry_bytes_that_are_no_protobuf(bed: &Bed) {
    let server = bed.serve(Plain::server());
    let channel = bed.channel(&server).connect_lazy().unwrap();
    channel.block_on(check_streams(&channel));
}

fn a_list_needs_no_generated_message(bed: &Bed) {
    let server = bed.serve(Plain::server());
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let sent = vec![bytes_of(1, 100), bytes_of(2, 400_000)];
    let call = Plain::echo(&channel).attachment(sent.clone()).receive_into_list(vec![vec![0; 100], vec![0; 500_000]]);
    let (response, list) = channel.block_on(call).unwrap();
    assert_eq!(response.message.0, NO_PROTOBUF);
    assert!(list.iter().map(RecvBuf::as_slice).eq(sent.iter().map(|piece| &piece[..])));
}

struct Array {
    bytes: Vec<u8>,
    _alive: Arc<()>,
}

impl AsMut<[u8]> for Array {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.bytes
    }
}

fn attachments_arrive_in_foreign_memory(bed: &Bed) {
    let server = bed.serve(Plain::server());
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let alive = Arc::new(());
    for len in [10, 20_000, 1 << 20] {
        let array = Array { bytes: vec![0; len + 7], _alive: alive.clone() };
        let (place, sent) = (array.bytes.as_ptr(), bytes_of(len, len));
        let call = Plain::echo(&channel).attachment(sent.clone()).receive_into(RecvBuf::from_owner(array));
        let response = call.blocking().unwrap();
        assert!(*response.attachment() == sent && response.attachment().as_ptr() == place, "{len} bytes");
        assert_eq!(Arc::strong_count(&alive), 2);
        drop(response);
        eventually("the owner is dropped", || Arc::strong_count(&alive) == 1);
    }
}
