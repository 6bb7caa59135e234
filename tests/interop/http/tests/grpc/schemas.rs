//! proto2's required fields and extensions, and editions, on every protocol.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use ucrpc::{
    Bytes, CallContext, Channel, Code, Service, Streaming,
    prost::Message,
    raw::{
        call::{MethodName, RawMessage, Reply},
        client::Call,
        service::{MethodId, ReplyFuture, ServiceDescriptor},
        wire::MessageBuf,
    },
};
use ucrpc_http_interop::{
    ledger::{Account, Awkward, Entry, Wide, entry, ledger_client::LedgerClient, ledger_server::*},
    meter::{Place, Reading, meter_server::*},
};

use crate::*;

struct Echo;

impl Ledger for Echo {
    async fn post(&self, _: &mut CallContext, entry: Entry) -> Result<Entry, Status> {
        Ok(entry)
    }

    async fn trade(&self, _: &mut CallContext, entries: Streaming<Entry>) -> Result<Streaming<Entry>, Status> {
        Ok(entries)
    }

    async fn clone(&self, _: &mut CallContext, awkward: Awkward) -> Result<Awkward, Status> {
        Ok(awkward)
    }
}

impl Meter for Echo {
    async fn add(&self, _: &mut CallContext, reading: Reading) -> Result<Reading, Status> {
        Ok(reading)
    }
}

fn echo() -> (Server, SocketAddr) {
    start(builder().service(LedgerServer::new(Echo)).service(MeterServer::new(Echo)))
}

/// Posts over HTTP/1, and returns the status and the body.
pub(crate) async fn post(address: SocketAddr, path: &str, content_type: &str, body: &[u8]) -> (u16, String) {
    let head =
        format!("POST /{path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: application/{content_type}");
    let request = [format!("{head}\r\nContent-Length: {}\r\n\r\n", body.len()).as_bytes(), body].concat();
    let exchange = move || {
        let mut socket = TcpStream::connect(address).unwrap();
        let mut response = Vec::new();
        socket.write_all(&request).unwrap();
        socket.read_to_end(&mut response).unwrap();
        String::from_utf8_lossy(&response).into_owned()
    };
    let response = soon(tokio::task::spawn_blocking(exchange)).await.unwrap();
    (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.trim().to_owned())
}

fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    [key, &[value.len() as u8], value].concat()
}

const KIND: &[u8] = b"\x08\x01";
const BANK: &[u8] = b"\x08\x00";
const NUMBER: &[u8] = b"\x10\x00";
const ACCOUNT: &[u8] = b"\x08\x00\x10\x00";

/// A whole entry, and then `more`.
fn entry_with(more: &[&[u8]]) -> Vec<u8> {
    [KIND, &record(b"\x12", ACCOUNT), &more.concat()].concat()
}

#[test]
fn decoding_names_the_missing_field_at_any_depth() {
    let to = |part| record(b"\x1a", part);
    let order = |part| record(b"\x32", part);
    let cases = [
        (Vec::new(), Some("kind is missing")),
        (KIND.to_vec(), Some("from is missing")),
        ([KIND, &record(b"\x12", BANK)].concat(), Some("from.number is missing")),
        ([b"\x08\x02", &record(b"\x12", ACCOUNT)[..]].concat(), Some("kind has the number 2")),
        (entry_with(&[]), None),
        (entry_with(&[&to(NUMBER)]), Some("to.bank is missing")),
        (entry_with(&[&to(&[NUMBER, NUMBER].concat())]), Some("to.bank is missing")),
        (entry_with(&[&record(b"\x22", ACCOUNT), &record(b"\x22", BANK)]), Some("witnesses.number is missing")),
        (entry_with(&[&record(b"\x2a", &record(b"\x12", BANK))]), Some("by_name.value.number is missing")),
        (entry_with(&[&record(b"\x2a", b"\x0a\x01a")]), Some("by_name.value is missing")),
        (entry_with(&[b"\x43\x44"]), Some("audit.at is missing")),
        (entry_with(&[b"\x43\x0a\x00\x12\x00\x44"]), Some("audit.corrects.kind is missing")),
        (entry_with(&[&record(b"\xaa\x06", BANK)]), Some("owners.number is missing")),
        // Two records of one field are merged, unless another member of its oneof comes between them.
        (entry_with(&[&to(NUMBER), &to(BANK)]), None),
        (entry_with(&[&order(NUMBER), &order(BANK)]), None),
        (entry_with(&[&order(NUMBER), b"\x3a\x00"]), None),
        (entry_with(&[&order(ACCOUNT), b"\x3a\x00", &order(BANK)]), Some("order.number is missing")),
        // The fields of an unknown group are not those of the message.
        ([b"\xf3\x07", &entry_with(&[])[..], b"\xf4\x07"].concat(), Some("kind is missing")),
    ];
    for (bytes, fault) in cases {
        // A `Buf` may have several chunks.
        let (first, second) = bytes.split_at(bytes.len() / 2);
        for decoded in [Entry::decode(&bytes[..]), Entry::decode(prost::bytes::Buf::chain(first, second))] {
            match (decoded, fault) {
                (Ok(_), None) => {}
                (Err(error), Some(fault)) if error.to_string().contains(&format!("required field {fault}")) => {}
                (other, _) => panic!("{}: {other:?}, not {fault:?}", bytes.escape_ascii()),
            }
        }
    }
}

#[test]
fn each_of_many_required_fields_is_checked() {
    for missing in 0..=70 {
        let mut bytes = Vec::new();
        (1..=70).rev().filter(|it| *it != missing).for_each(|it| prost::encoding::bool::encode(it, &false, &mut bytes));
        let error = Wide::decode(&bytes[..]).err().map(|error| error.to_string());
        assert_eq!(error.is_some_and(|it| it.contains(&format!(" f{missing} "))), missing > 0, "{missing}");
    }
}

#[tokio::test]
async fn a_request_without_a_required_field_never_reaches_the_handler() {
    let (server, address) = echo();
    let brpc = Channel::builder(server.address()).timeout(PATIENCE).connect().await.unwrap();
    let bad = RawMessage([KIND, &record(b"\x12", BANK)].concat().into());
    let post_entry = MethodName::new("ledger.Ledger", "Post");
    let trade = MethodName::new("ledger.Ledger", "Trade");
    let entries = || Streaming::iter([RawMessage(entry_with(&[]).into()), bad.clone()].map(Ok));
    let second = async |opened: Result<Streaming<Entry>, Status>| {
        let mut entries = opened?;
        entries.next().await.unwrap()?;
        entries.next().await.unwrap()
    };
    for (status, code) in [
        (Call::<_, _, Entry>::new(brpc.clone(), post_entry.clone(), bad.clone()).await.unwrap_err(), Code::EREQUEST),
        (
            second(Call::<_, _, Streaming<Entry>>::new(brpc, trade.clone(), entries()).await).await.unwrap_err(),
            Code::EREQUEST,
        ),
        (Call::<_, _, Entry>::new(channel(address), post_entry, bad.clone()).await.unwrap_err(), Code::EINVAL),
        (
            second(Call::<_, _, Streaming<Entry>>::new(channel(address), trade, entries()).await).await.unwrap_err(),
            Code::EINVAL,
        ),
    ] {
        assert!(
            [code, Code::EREQUEST].contains(&status.code()) && status.message().contains("from.number"),
            "{status}"
        );
    }
    let (status, body) = post(address, "ledger.Ledger/Post", "proto", &bad.0).await;
    assert!(status == 400 && body.contains("from.number"), "{status} {body}");
}

/// Answers each call with an entry that has only its kind.
struct Sloppy;

impl Service for Sloppy {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &ucrpc_http_interop::ledger::ledger_server::DESCRIPTOR
    }

    fn call(&self, _: MethodId, context: CallContext, _: Bytes) -> ReplyFuture {
        Box::pin(async { Reply { result: Ok(MessageBuf::encode(&RawMessage(KIND.into()), 0)), context } })
    }
}

#[tokio::test]
async fn a_response_without_a_required_field_fails_although_the_handler_has_run() {
    let (server, address) = start(builder().service(Sloppy));
    let brpc = LedgerClient::new(Channel::builder(server.address()).timeout(PATIENCE).connect().await.unwrap());
    let grpc = LedgerClient::new(channel(address));
    for status in [brpc.post(Entry::default()).await.unwrap_err(), grpc.post(Entry::default()).await.unwrap_err()] {
        assert_eq!((status.code(), status.did_not_run()), (Code::ERESPONSE, false));
        assert!(status.message().contains("from is missing"), "{status}");
    }
}

#[tokio::test]
async fn extensions_and_default_values_of_maps_make_the_round_trip() {
    let (server, address) = echo();
    let client = LedgerClient::new(Channel::builder(server.address()).timeout(PATIENCE).connect().await.unwrap());
    let by_name = [(String::new(), Account::default())].into();
    let mut entry = Entry { tenant: Some(7), owners: vec![Account::default()], by_name, ..Entry::default() };
    assert_eq!(entry.kind(), entry::Kind::Credit, "the default is an alias");
    assert_eq!(client.post(entry.clone()).await.unwrap().message, entry);
    assert!(entry.encode_to_vec().ends_with(&[b"\xa0\x06\x07", &record(b"\xaa\x06", ACCOUNT)[..]].concat()));
    // This message of a stream arrives in several frames.
    entry.receipt = Some(vec![7; 5 << 20].into());
    let mut entries = client.trade(Streaming::iter([entry.clone()].map(Ok))).await.unwrap();
    assert!(entries.next().await.unwrap().unwrap() == entry);
    Message::clear(&mut entry);
    assert_eq!(entry, Entry::default());

    let json = r#"{"kind":"DEBIT","from":{"bank":1,"number":2},"[ledger.tenant]":7}"#;
    assert_eq!(post(address, "ledger.Ledger/Post", "json", json.as_bytes()).await, (200, json.to_owned()));
}

#[tokio::test]
async fn fields_with_similar_names_stay_apart() {
    let (server, address) = echo();
    let client = LedgerClient::new(Channel::builder(server.address()).timeout(PATIENCE).connect().await.unwrap());
    let type_5 = [("a".to_owned(), 1)].into();
    let awkward =
        Awkward { pool_id_1: Some(1), pool_id: Some(2), set_mode_4: Some(true), type_5, ..Awkward::default() };
    assert!(awkward.encode_to_vec().starts_with(b"\x08\x01\x10\x02\x20\x01\x2a") && awkward.largest() == f64::MAX);
    assert_eq!(client.clone().clone_(awkward.clone()).await.unwrap().message, awkward);

    let json = r#"{"poolId":1,"pool_id":2,"clear":false}"#;
    assert_eq!(post(address, "ledger.Ledger/Clone", "json", json.as_bytes()).await, (200, json.to_owned()));
}

#[tokio::test]
async fn an_edition_has_the_bytes_of_protoc_and_keeps_its_schema() {
    let reading = Reading {
        offset: 0,
        value: 0,
        limit: Some(0),
        places: [("a".to_owned(), Place { host_name: String::new(), hostname: "h".to_owned() })].into(),
        previous: Some(Box::new(Reading { offset: 1, ..Reading::default() })),
        packed: vec![1, 2],
        expanded: vec![3, 4],
    };
    // protobuf 7.37 for Python wrote these bytes.
    let expected =
        b"\x08\x00\x18\x00\x22\x08\x0a\x01a\x12\x03\x12\x01h\x2b\x08\x01\x2c\x32\x02\x01\x02\x38\x03\x38\x04";
    assert_eq!(reading.encode_to_vec(), expected);
    assert_eq!(Reading::decode(&expected[..]).unwrap(), reading);
    assert!(Reading::decode(&b"\x08\x00\x2b\x2c"[..]).unwrap_err().to_string().contains("previous.offset"));

    let (_server, address) = echo();
    let json = r#"{"offset":0,"limit":0,"places":{"a":{"hostname":"h"}},"previous":{"offset":1},"packed":[1,2]}"#;
    let sent = json.replace(r#""limit""#, r#""value":0,"limit""#);
    assert_eq!(post(address, "meter.Meter/Add", "json", sent.as_bytes()).await, (200, json.to_owned()));

    use tonic_reflection::pb::v1::{
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    };
    let found = tonic_client::reflect(address, MessageRequest::FileContainingSymbol("meter.Meter".into())).await;
    let Ok(MessageResponse::FileDescriptorResponse(found)) = found else { panic!("{found:?}") };
    let of_protoc = Vec::<u8>::decode(&include_bytes!("../../proto/meter.binpb")[..]).unwrap();
    assert_eq!(found.file_descriptor_proto, [of_protoc]);
}
