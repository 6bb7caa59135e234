//! tonic calls ucrpc's server.

use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::task::JoinSet;
use tonic::{Code, Request, codec::CompressionEncoding::Gzip, metadata::MetadataValue, transport::Channel};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};
use tonic_reflection::pb::v1::{
    ExtensionRequest, ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest as Question, server_reflection_response::MessageResponse as Found,
};
use ucrpc::{Streaming, prost_types::FileDescriptorProto};
use ucrpc_http_interop::tonic_client;

use crate::*;

fn connect(address: SocketAddr) -> Channel {
    Channel::from_shared(format!("http://{address}")).unwrap().connect_lazy()
}

#[tokio::test]
async fn every_kind_of_call_wherever_handlers_run() {
    for builder in [builder(), builder().handlers_on(tokio::runtime::Handle::current())] {
        let (_server, address) = start(builder);
        let mut client = tonic_client(address);
        assert_eq!(client.echo(note("hello")).await.unwrap().into_inner(), note("hello"));
        // The longest fills each window several times.
        for (count, bytes) in [(0, 0), (1, 0), (3000, 10), (100, 100_000)] {
            let one = note(vec![7; bytes]);
            let all = vec![one.clone(); count];
            let notes = client.repeat(Note { count: count as u32, ..one }).await.unwrap().into_inner();
            assert!(soon(notes.try_collect::<Vec<_>>()).await.unwrap() == all);
            let joined = soon(client.join(stream::iter(all.clone()))).await.unwrap();
            assert_eq!(joined.get_ref().payload.len(), count * bytes);
            let notes = client.chat(stream::iter(all.clone())).await.unwrap().into_inner();
            assert!(soon(notes.try_collect::<Vec<_>>()).await.unwrap() == all);
        }
    }
}

#[tokio::test]
async fn every_status_code_before_and_after_messages() {
    let (_server, address) = start(builder());
    let mut client = tonic_client(address);
    for fail in 1..=16 {
        let asked = Note { fail, count: 1, ..note(ODD_TEXT) };
        let mut notes = client.repeat(asked.clone()).await.unwrap().into_inner();
        assert_eq!(notes.message().await.unwrap(), Some(note(ODD_TEXT)));
        let early = client.join(stream::iter([asked.clone()]).chain(stream::pending())).await.unwrap_err();
        for status in [client.echo(asked).await.unwrap_err(), notes.message().await.unwrap_err(), early] {
            assert_eq!((status.code() as u32, status.message()), (fail, ODD_TEXT));
        }
    }
}

#[tokio::test]
async fn the_deadline_drops_the_handler() {
    let (server, address) = start(builder());
    let mut client = tonic_client(address);
    // tonic's own timer ends with the headers. On a busy machine it may be quicker than they are.
    for millis in [100, 1000, 10_000] {
        let mut request = Request::new(hang());
        request.set_timeout(Duration::from_millis(millis));
        let Ok(mut notes) = client.repeat(request).await else { continue };
        assert_eq!(soon(notes.get_mut().message()).await.unwrap_err().code(), Code::DeadlineExceeded);
        break;
    }
    assert!(server.stats().expired > 0 && server.stats().running == 0);
}

#[tokio::test]
async fn cancelling_many_calls_drops_their_handlers_and_keeps_the_connection() {
    let (server, address) = start(builder());
    let (mut client, mut calls) = (tonic_client(address), JoinSet::new());
    for mut client in vec![client.clone(); 200] {
        calls.spawn(async move { client.echo(hang()).await });
    }
    let streams = (client.repeat(hang()).await.unwrap(), client.chat(stream::iter([hang()])).await.unwrap());
    soon(client.echo(until_hanging(202))).await.unwrap();
    drop((calls, streams));
    soon(client.echo(until_hanging(0))).await.unwrap();
    assert_eq!((server.stats().cancelled, server.stats().running), (202, 0));
}

#[tokio::test]
async fn gzip_and_binary_metadata() {
    let (_server, address) = start(builder());
    let (plain, binary) = (tonic_client(address), (0..=255).collect::<Vec<u8>>());
    for (mut client, accepts) in [(plain.clone().send_compressed(Gzip).accept_compressed(Gzip), true), (plain, false)] {
        let asked = Note { gzip: true, ..note(vec![7; 200_000]) };
        let mut request = Request::new(asked.clone());
        request.metadata_mut().insert_bin("echo-bin", MetadataValue::from_bytes(&binary));
        let response = client.echo(request).await.unwrap();
        assert_eq!(response.metadata().get_bin("echo-bin").unwrap().to_bytes().unwrap(), binary);
        assert_eq!(response.metadata().contains_key("grpc-encoding"), accepts);
        assert!(*response.get_ref() == asked);
    }
}

#[tokio::test]
async fn messages_of_4_and_64_mib_and_not_a_byte_more() {
    let (server, address) = start(builder());
    let mut client = tonic_client(address);
    assert_eq!(soon(client.echo(sized((64 << 20) + 1))).await.unwrap_err().code(), Code::ResourceExhausted);
    for bytes in [4 << 20, 64 << 20] {
        let asked = sized(bytes);
        assert_eq!(asked.encoded_len(), bytes);
        assert!(soon(client.echo(asked.clone())).await.unwrap().into_inner() == asked);
    }
    assert_eq!(server.stats().running_bytes, 0);
}

#[tokio::test]
async fn health_needs_no_credentials_and_follows_the_server() {
    let (server, address) = start(guarded().max_concurrency(0));
    let mut client = HealthClient::new(connect(address));
    let about = |service: &str| HealthCheckRequest { service: service.to_owned() };
    assert_eq!(client.check(about("nobody")).await.unwrap_err().code(), Code::NotFound);
    let mut raw = tonic::client::Grpc::new(connect(address));
    raw.ready().await.unwrap();
    let (list, codec) = ("/grpc.health.v1.Health/List".parse().unwrap(), tonic_prost::ProstCodec::<(), ()>::default());
    assert_eq!(raw.unary(Request::new(()), list, codec).await.unwrap_err().code(), Code::Unauthenticated);
    let mut states = client.watch(about("")).await.unwrap().into_inner();
    for state in [ServingStatus::Serving, ServingStatus::NotServing, ServingStatus::Serving] {
        server.set_ready(state == ServingStatus::Serving);
        assert_eq!(soon(states.message()).await.unwrap().unwrap().status(), state);
        assert_eq!(client.check(about("interop.Mirror")).await.unwrap().get_ref().status(), state);
    }
    soon(server.shutdown(2 * PATIENCE)).await;
    assert_eq!(states.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    assert_eq!(states.message().await.unwrap_err().code(), Code::Unavailable);
}

pub(crate) async fn reflect(address: SocketAddr, question: Question) -> Result<Found, Code> {
    let request = ServerReflectionRequest { host: "here".into(), message_request: Some(question) };
    let mut client = ServerReflectionClient::new(connect(address));
    let answers =
        client.server_reflection_info(stream::iter([request.clone()])).await.map_err(|status| status.code())?;
    let answer = answers.into_inner().message().await.unwrap().unwrap();
    assert_eq!(answer.original_request, Some(request));
    Ok(answer.message_response.unwrap())
}

#[tokio::test]
async fn reflection_finds_files_without_their_comments() {
    let (_server, address) = start(builder());
    let record = || "example.Record".to_owned();
    for question in [
        Question::FileByFilename("example.proto".into()),
        Question::FileContainingSymbol("example.EchoService.Keep".into()),
        Question::FileContainingSymbol("example.Record.Colour".into()),
        Question::FileContainingSymbol("example.Choice.kind".into()),
        Question::FileContainingExtension(ExtensionRequest { containing_type: record(), extension_number: 100 }),
    ] {
        let Ok(Found::FileDescriptorResponse(found)) = reflect(address, question).await else { panic!("no files") };
        let files = found.file_descriptor_proto.iter().map(|file| FileDescriptorProto::decode(&file[..]).unwrap());
        let names: Vec<_> = files.filter(|file| file.source_code_info.is_none()).flat_map(|file| file.name).collect();
        assert_eq!(names, ["example.proto", "google/protobuf/timestamp.proto", "google/protobuf/any.proto"]);
    }
    let found = reflect(address, Question::AllExtensionNumbersOfType(record())).await;
    std::assert_matches!(found, Ok(Found::AllExtensionNumbersResponse(all)) if all.extension_number == [100]);
    let found = reflect(address, Question::FileContainingSymbol("nothing".into())).await;
    std::assert_matches!(found, Ok(Found::ErrorResponse(error)) if error.error_code == 5);
}

#[tokio::test]
async fn reflection_is_off_by_default_and_needs_credentials() {
    let default = Server::builder().protocol(Http::new().grpc(true));
    for (builder, code) in [(default, Code::Unimplemented), (guarded(), Code::Unauthenticated)] {
        let (_server, address) = start(builder);
        assert_eq!(reflect(address, Question::ListServices(String::new())).await, Err(code));
    }
}

#[tokio::test]
async fn a_server_that_stops_under_load_answers_each_call_that_it_has_begun() {
    let (server, address) = start(builder());
    let (mut client, mut callers) = (tonic_client(address), JoinSet::new());
    let (mut sender, requests) = Streaming::channel(1);
    let mut replies = client.chat(requests.map(Result::unwrap)).await.unwrap().into_inner();
    // The second connection ends as soon as its last call has.
    for mut client in [client, tonic_client(address)].into_iter().cycle().take(16) {
        callers.spawn(async move {
            let mut done = 0;
            while client.echo(note(vec![7; 20_000])).await.is_ok() {
                done += 1;
            }
            done
        });
    }
    PATIENTLY.until("the load has begun", || server.stats().started > 300).await;
    let ((), done) = tokio::join!(soon(server.shutdown(2 * PATIENCE)), async {
        let done: u64 = callers.join_all().await.iter().sum();
        sender.send(note("still here")).await.unwrap();
        sender.finish();
        assert_eq!(replies.message().await.unwrap(), Some(note("still here")));
        assert_eq!(replies.message().await.unwrap(), None);
        done + 1
    });
    assert_eq!(server.stats().started, done);
}
