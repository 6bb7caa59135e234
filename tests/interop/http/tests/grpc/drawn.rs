//! Generated code against protobuf's Python runtime, on drawn schemas and values. `build/schemas.rs` draws the former, and
//! `python/drawn.py` draws the latter and judges.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use ucrpc::prost::Message;

#[allow(clippy::all, clippy::nursery, unreachable_pub, dead_code, reason = "the schema is random")]
mod drawn2 {
    ucrpc::include_proto!("drawn2");
}

#[allow(clippy::all, clippy::nursery, unreachable_pub, dead_code, reason = "the schema is random")]
mod drawn3 {
    ucrpc::include_proto!("drawn3");
}

type Again = fn(&[u8]) -> Option<Vec<u8>>;

/// Decodes and encodes a message. `None` if it is refused.
fn again<M: Message + Default>(bytes: &[u8]) -> Option<Vec<u8>> {
    M::decode(bytes).ok().map(|message| message.encode_to_vec())
}

const MESSAGES: &[(&str, Again)] = include!(concat!(env!("OUT_DIR"), "/drawn.rs"));

#[test]
#[ignore = "needs protoc and Python's protobuf"]
fn bytes_and_refusals_agree_with_pythons_protobuf() {
    let mut python = Command::new("/usr/bin/python3");
    python.args([concat!(env!("CARGO_MANIFEST_DIR"), "/python/drawn.py"), env!("OUT_DIR")]);
    let mut python = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let questions = BufReader::new(python.stdout.take().unwrap());
    let mut answers = python.stdin.take().unwrap();

    for question in questions.lines() {
        let (name, bytes): (String, Vec<u8>) = serde_json::from_str(&question.unwrap()).unwrap();
        let (_, again) = MESSAGES.iter().find(|(known, _)| *known == name).unwrap();
        writeln!(answers, "{}", serde_json::to_string(&again(&bytes)).unwrap()).unwrap();
    }
    assert!(python.wait().unwrap().success());
}
