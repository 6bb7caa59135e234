//! A call above a limit of either side fails alone, at once, and says which setting would allow it.

use std::sync::Arc;

use testkit::echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, Service, Way, echo_server::Echo};
use testkit::wait::CALL_TIMEOUT;
use tokio::sync::Notify;
use ucrpc::raw::ServerInterceptor;
use ucrpc::raw::call::Reply;
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::codec::CompressType;
use ucrpc::raw::server::ServerBuilder;
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::StreamConfig;
use ucrpc::raw::wire::Limits;
use ucrpc::{CallContext, Code, Server, Status};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] =
    cases![a_request_above_a_limit_fails_alone, a_response_above_a_limit_fails_alone, one_setting_allows_long_messages];

/// These choose their own address.
pub const OVER_CM: &[Case] = cases![a_frame_above_a_limit_fails_alone_in_curves_format];

const LARGE: usize = 3 << 20;

/// Frames of 1 MiB.
fn small() -> Limits {
    Limits::DEFAULT.max_body_size(1 << 20)
}

/// Larger limits for metadata than the other side has.
fn generous() -> Limits {
    Limits::DEFAULT.max_meta_size(1 << 20).max_user_fields(1000)
}

/// Answers with the payload of the request, and accepts a stream if one is offered. "wait" is answered when the test says
/// so.
#[derive(Default, Clone)]
struct Answers(Arc<Notify>);

impl Echo for Answers {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if let Ok(offer) = StreamOffer::from_context(context) {
            offer.accept(context, StreamConfig::default())?;
        }
        if request.payload == "wait" {
            self.0.notified().await;
        }
        Ok(EchoResponse { payload: request.payload })
    }
}

/// Adds as much metadata to responses as their requests ask for.
struct Talkative;

impl ServerInterceptor for Talkative {
    fn reply(&self, reply: &mut Reply) {
        let number = |key| reply.context.metadata().get(key).map_or(0, |value| value.parse().unwrap());
        let (entries, len): (usize, usize) = (number("entries"), number("len"));
        for i in 0..entries {
            reply.context.response.metadata.insert(i.to_string(), vec![b'x'; len]).unwrap();
        }
    }
}

/// A call that runs while `check` makes others on the same connection. It must not notice them.
fn beside_another_call(bed: &Bed, server: ServerBuilder, limits: Limits, check: impl Fn(&EchoClient, &Server)) {
    let answers = Answers::default();
    let server = bed.serve(server.service(EchoServer::new(answers.clone())).interceptor(Talkative));
    let channel = bed.channel(&server).limits(limits).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    client.echo(request("connects".into())).blocking().unwrap();
    let other = client.echo(request("wait".into())).into_future();
    testkit::wait::eventually("it runs", || server.stats().running == 1);
    check(&client, &server);
    client.echo(request("still there".into())).blocking().unwrap();
    answers.0.notify_one();
    assert_eq!(channel.block_on(other).unwrap().payload, "wait");
    bed.lost_none(&channel);
}

fn refused(result: Result<impl std::fmt::Debug, Status>, code: Code, text: &str) {
    let status = result.expect_err("above a limit");
    assert!(status.code() == code && status.message().contains(text), "{code}, {text:?}: {status:?}");
}

fn a_request_above_a_limit_fails_alone(bed: &Bed) {
    beside_another_call(bed, Server::builder().limits(small()), generous(), |client, _| {
        for _ in 0..3 {
            let large = || client.echo(request(bytes_of(1, LARGE)));
            refused(large().blocking(), Code::EMSGSIZE, "max_message");
            refused(
                client.echo(request("beside".into())).attachment(bytes_of(1, LARGE)).blocking(),
                Code::EMSGSIZE,
                "max_message",
            );
            let open = large().open_stream(StreamConfig::default());
            refused(client.caller().block_on(open).map(drop), Code::EMSGSIZE, "max_message");
            let many = (0..129).fold(client.echo(request("many".into())), |call, i| call.metadata(i.to_string(), ""));
            refused(many.blocking(), Code::EREQUEST, "max_user_fields of 128");
            let long = (0..3)
                .fold(client.echo(request("long".into())), |call, i| call.metadata(i.to_string(), vec![b'x'; 30_000]));
            refused(long.blocking(), Code::EREQUEST, "max_meta_size is 65536");
        }
    });
}

fn a_response_above_a_limit_fails_alone(bed: &Bed) {
    beside_another_call(bed, Server::builder().limits(generous()), small(), |client, _| {
        for _ in 0..3 {
            // Only the request is compressed.
            let large = || client.echo(request(vec![0; LARGE].into())).compress(CompressType::Snappy);
            refused(large().blocking(), Code::EMSGSIZE, "max_message");
            let open = large().open_stream(StreamConfig::default());
            refused(client.caller().block_on(open).map(drop), Code::EMSGSIZE, "max_message");
            let much = |entries: &str, len: &str| {
                client
                    .echo(request("much".into()))
                    .metadata("entries", entries.to_owned())
                    .metadata("len", len.to_owned())
            };
            refused(much("129", "1").blocking(), Code::ERESPONSE, "max_user_fields of 128");
            refused(much("3", "30000").blocking(), Code::ERESPONSE, "max_meta_size is 65536");
            let open = much("129", "1").open_stream(StreamConfig::default());
            refused(client.caller().block_on(open).map(drop), Code::ERESPONSE, "max_user_fields of 128");
        }
    });
}

/// 70 MiB are above every default.
fn one_setting_allows_long_messages(bed: &Bed) {
    let long = 70 << 20;
    let serve = |builder: ServerBuilder| bed.serve(builder.service(EchoServer::new(Answers::default())));
    let raised = serve(Server::builder().max_message(long + 100));
    let usual = serve(Server::builder());
    let client = |builder: ucrpc::raw::client::ChannelBuilder| EchoClient::new(builder.connect_lazy().unwrap());
    let payload = bytes_of(1, long);
    let echo = |client: &EchoClient| client.echo(request(payload.clone())).blocking();
    let both = client(bed.channel(&raised).max_message(long + 100));
    assert!(echo(&both).unwrap().payload == payload);
    refused(echo(&client(bed.channel(&usual).max_message(long + 100))), Code::EMSGSIZE, "max_message");
    refused(echo(&client(bed.channel(&raised))), Code::EREQUEST, "sender's limit of 67174400: raise its max_message");

    let chunk = payload.slice(..64 << 20);
    let mirror = bed.serve(Server::builder().service(EchoServer::new(Service::new(Way::Inline).0)));
    let response = client(bed.channel(&mirror)).echo(request("chunk".into())).attachment(chunk.clone());
    assert!(response.blocking().unwrap().attachment() == &chunk, "the default admits 64 MiB in both directions");
}

/// On `ucx+cm://`, neither side knows the other's limits.
fn a_frame_above_a_limit_fails_alone_in_curves_format(_: &Bed) {
    let on = ucrpc::Dispatcher::spawn(ucrpc::DispatcherConfig::default()).unwrap();
    for (at_server, at_client, how, side) in [
        (small(), generous(), CompressType::None, "server's max_message"),
        (generous(), small(), CompressType::Snappy, "client's max_message"),
    ] {
        let server = Server::builder().limits(at_server).service(EchoServer::new(Answers::default()));
        let server = server.on(&on).listen("ucx+cm://127.0.0.1:0").start().unwrap();
        let channel = ucrpc::Channel::builder(server.address()).limits(at_client).on(&on);
        let client = EchoClient::new(channel.timeout(CALL_TIMEOUT).connect_lazy().unwrap());
        refused(client.echo(request(vec![0; LARGE].into())).compress(how).blocking(), Code::EMSGSIZE, side);
        client.echo(request("still there".into())).blocking().unwrap();
        assert_eq!(server.stats().connections, 1);
    }
    on.shutdown();
}
