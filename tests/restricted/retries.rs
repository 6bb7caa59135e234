//! A call is repeated only if the kernel proves that no server has read it.

use std::{
    io::{Read, Write},
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
};

use rustix::net::{RecvFlags, recv};
use testkit::{
    child::{Peer, parent_line},
    echo::{EchoClient, EchoRequest, EchoServer, Seen, Service, UNTIL_OPEN, Way},
    wait::Wait,
};
use ucrpc::{Channel, Code, Server};

use crate::{PATIENCE, system::System};

pub fn a_call_whose_server_dies_runs_once(system: System) {
    let mut servers = [(); 3].map(|()| Peer::start(&system.name(), "dying_server"));
    let list = servers.each_mut().map(Peer::read_address).join(",");
    let client = EchoClient::new(Channel::cluster(format!("list://{list}")).timeout(PATIENCE).connect_lazy().unwrap());

    let status = client.echo(EchoRequest { sleep_ms: UNTIL_OPEN, ..Default::default() }).blocking().unwrap_err();

    let runs = servers.each_mut().map(|server| server.wait().code().unwrap());
    assert_eq!(runs.iter().sum::<i32>(), 1, "{runs:?}: {status}");
    assert_ne!(status.code(), Code::ECONNREFUSED, "{status}");
}

/// The client sends its hello, and after the server's answer a note with its memory. The server ends with either of them unread, which
/// resets the client's socket. In gVisor, every read of that socket then fails.
pub fn a_call_fails_if_its_server_ends_during_the_handshake(_: System) {
    let folder = tempfile::tempdir().unwrap();
    let shm = |path: &Path| format!("shm://{}", path.display());
    let behind = folder.path().join("server");
    let _server = Server::builder().listen(shm(&behind)).start().unwrap();

    for answers_hello in [false, true] {
        let path = folder.path().join(answers_hello.to_string());
        let (listener, server) = (UnixListener::bind(&path).unwrap(), UnixStream::connect(&behind).unwrap());
        let leaves_hello = std::thread::spawn(move || {
            let (client, _) = listener.accept().unwrap();
            if answers_hello {
                pass_message(&client, &server);
                pass_message(&server, &client);
            }
            let mut unread = [0; 4];
            assert_eq!(recv(&client, &mut unread, RecvFlags::PEEK).unwrap().1, unread.len());
            unread == *b"UCRP"
        });

        let client = EchoClient::new(Channel::builder(shm(&path)).timeout(PATIENCE).connect_lazy().unwrap());
        // A second attempt would find no server, and fail with another code.
        let status = client.echo(EchoRequest::default()).max_attempts(1).blocking().unwrap_err();
        assert_eq!(leaves_hello.join().unwrap(), !answers_hello);
        assert_eq!((status.code(), status.did_not_run()), (Code::ECONNRESET, true), "{status}");
    }
}

/// A message of the handshake is one short write, which a Unix socket does not split.
fn pass_message(mut from: &UnixStream, mut to: &UnixStream) {
    let mut message = [0; 4096];
    let len = from.read(&mut message).unwrap();
    to.write_all(&message[..len]).unwrap();
}

/// Exits in the middle of its first call, or when its input ends. The exit code is the number of calls.
pub fn dying_server(_: System) {
    let (service, seen) = Service::new(Way::Local);
    let server = Server::builder().service(EchoServer::new(service)).listen("tcp://127.0.0.1:0").start().unwrap();
    println!("listening on {}", server.address());

    let input = std::thread::spawn(parent_line);
    Wait::up_to(PATIENCE).blocking("a call or the end", || Seen::get(&seen.started) > 0 || input.is_finished());
    std::process::exit(Seen::get(&seen.started) as i32);
}
