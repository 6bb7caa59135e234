//! Runs the programs in `python/`.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
};

use tempfile::NamedTempFile;
use tonic_reflection::pb::{v1, v1alpha};
use ucrpc::{Service, transport::ConnectionConfig};

use crate::*;

pub(crate) type Env = Vec<(&'static str, String)>;

pub(crate) fn python(program: &str, env: Env) -> (Command, NamedTempFile) {
    let mirror = MirrorServer::new(Mirror::default()).file_descriptor_set().unwrap();
    let sets = [mirror, tonic_health::pb::FILE_DESCRIPTOR_SET, v1::FILE_DESCRIPTOR_SET, v1alpha::FILE_DESCRIPTOR_SET];
    let mut schema = NamedTempFile::new().unwrap();
    schema.write_all(&sets.concat()).unwrap();
    let mut command = Command::new("timeout");
    command.arg(PATIENCE.as_secs().to_string()).args(["/usr/bin/python3", "-B", program]);
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/python")).env("SCHEMA", schema.path()).envs(env);
    (command, schema)
}

/// Runs a class of tests, and returns what they print.
pub(crate) fn client(address: impl ToString, class: &str, env: Env) -> String {
    let (mut command, _schema) = python("client.py", env);
    let output = command.args(["-v", class]).env("SERVER", address.to_string()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) async fn call_server(env: Env, config: ConnectionConfig) {
    let (mut command, _schema) = python("server.py", env);
    let mut server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let address = BufReader::new(server.stdout.take().unwrap()).lines().next().expect("the server starts").unwrap();
    channel::suite(GrpcChannel::builder(address).transport(config)).await;
    assert!(server.wait().unwrap().success());
}

#[test]
#[ignore = "needs grpcio"]
fn grpcio_calls_ucrpc() {
    let (server, address) = start(builder());
    client(address, "Calls", Vec::new());
    assert!(server.stats().cancelled >= 4);
}

#[test]
#[ignore = "needs grpcio"]
fn grpcio_calls_over_a_unix_socket() {
    let folder = tempfile::tempdir().unwrap();
    let address = format!("unix://{}/socket", folder.path().display());
    let _server = builder().listen(&address).start().unwrap();
    client(address, "Calls.test_every_kind_of_call", Vec::new());
}

#[tokio::test]
#[ignore = "needs grpcio"]
async fn grpcio_gets_an_answer_to_each_call_that_a_stopping_server_has_begun() {
    let (server, address) = start(builder());
    let load = tokio::task::spawn_blocking(move || client(address, "Stop", Vec::new()));
    PATIENTLY.until("the load has begun", || server.stats().started > 300 || load.is_finished()).await;
    soon(server.shutdown(2 * PATIENCE)).await;
    assert_eq!(load.await.unwrap().trim().parse(), Ok(server.stats().started));
}

#[tokio::test]
#[ignore = "needs grpcio"]
async fn the_channel_calls_grpcio() {
    call_server(Vec::new(), ConnectionConfig::default()).await;
}
