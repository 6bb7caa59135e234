//! A call is repeated only if the kernel proves that no server has read it.

use std::os::unix::net::UnixListener;

use rustix::event::{PollFd, PollFlags, poll};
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

/// In real gVisor, every read of the client's socket then fails with a reset.
pub fn a_call_fails_if_its_server_ends_before_it_accepts(_: System) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    std::thread::spawn(move || {
        poll(&mut [PollFd::new(&listener, PollFlags::IN)], None).unwrap();
        // Usually the client has sent its first note by then, and waits for the answer.
        std::thread::sleep(std::time::Duration::from_millis(200));
    });

    let channel = Channel::builder(format!("shm://{}", path.display())).timeout(PATIENCE).connect_lazy().unwrap();
    let status = EchoClient::new(channel).echo(EchoRequest::default()).blocking().unwrap_err();
    assert_ne!(status.code(), Code::ERPCTIMEDOUT, "{status}");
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
