//! A child keeps none of the sockets of its parent's dispatchers open, and all of the application's.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use ucrpc::raw::client::RawCaller;
use ucrpc::transport::{ConnectionConfig, ErrorKind, ListenConfig};
use ucrpc::{Channel, Code, Dispatcher, DispatcherConfig, LocalDispatcher, Server};

use super::{Child, LONG, is_alone_with_ucx};
use crate::bed::{Closures, call, is_alone, raw, reply};

const LEN: usize = 100_000;

/// Serves until it has received a request. Then it forks and ends, and the child checks the request when `test` says so.
fn serve_and_die(address: &str, mut test: UnixStream, is_out_of_descriptors: bool) {
    let (keep, requests) = mpsc::channel();
    let service = Closures::default().with("first", move |_, request| {
        keep.send(request).unwrap();
        Box::pin(std::future::pending())
    });
    let server = Server::builder().service(service).listen(address).start().unwrap();
    writeln!(test, "{}", server.address()).unwrap();
    let request = requests.recv().unwrap();
    let mut files = Vec::new();
    if is_out_of_descriptors {
        setrlimit(Resource::Nofile, Rlimit { current: Some(200), ..getrlimit(Resource::Nofile) }).unwrap();
        files.extend(std::iter::from_fn(|| test.try_clone().ok()));
    }
    super::orphan(|| {
        test.read_exact(&mut [0]).unwrap();
        assert!(request == vec![b'A'; LEN]);
        // The owners of the descriptors are still there.
        drop(server);
        test.write_all(b"!").unwrap();
    });
}

fn check_death(address: &str, is_out_of_descriptors: bool) {
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    ours.set_read_timeout(Some(LONG)).unwrap();
    let mut parent = Child::fork(move || serve_and_die(address, theirs, is_out_of_descriptors));
    parent.start();
    let line = std::io::BufRead::lines(std::io::BufReader::new(&ours)).next().unwrap().unwrap();
    // This process must not start threads or UCX, because it forks again.
    let client = Child::fork(|| {
        let channel = Channel::builder(line.as_str()).timeout(LONG).connect_lazy().unwrap();
        channel.block_on(channel.connected()).unwrap();
        let code = call(&channel, "first", &[b'A'; LEN]).unwrap_err();
        assert_ne!(code, Code::ERPCTIMEDOUT, "{address}: the death was not noticed");
    });
    client.finish();
    parent.finish();
    Child::fork(|| drop(Server::builder().listen(line.as_str()).start().unwrap())).finish();
    ours.write_all(b"?").unwrap();
    ours.read_exact(&mut [0]).expect("the orphan has its bytes");
}

#[test]
fn the_death_of_a_parent_is_noticed_and_frees_its_address() {
    if !is_alone_with_ucx("posix") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let file = |scheme: &str| format!("{scheme}://{}", folder.path().join(scheme).display());
    for address in ["tcp://127.0.0.1:0", "auto://127.0.0.1:0", "ucx://127.0.0.1:0", &file("unix"), &file("shm")] {
        check_death(address, false);
    }
    check_death("auto://127.0.0.1:0", true);
}

#[test]
fn a_connection_ends_with_its_dispatcher_while_a_child_lives() {
    if !is_alone() {
        return;
    }
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let mut listener = dispatcher.listen("tcp://127.0.0.1:0", ListenConfig::default()).unwrap();
    let client = dispatcher.connect(listener.local_address(), ConnectionConfig::default()).blocking().unwrap();
    let (_accepted, ready) = (listener.blocking_accept().unwrap(), client.readiness_fd().unwrap());
    let port = listener.local_address().host_port().unwrap().port;
    let child = Child::fork(|| assert_eq!(listener.try_clone_socket().unwrap_err().kind(), ErrorKind::Stopped));
    drop(listener);
    dispatcher.shutdown();
    let mut fds = [PollFd::new(&ready, PollFlags::empty())];
    poll(&mut fds, Some(&Timespec::try_from(LONG).unwrap())).unwrap();
    assert!(fds[0].revents().contains(PollFlags::ERR));
    TcpListener::bind(("127.0.0.1", port)).unwrap();
    child.finish();
}

#[test]
fn the_sockets_of_the_application_work_in_a_child() {
    if !is_alone() {
        return;
    }
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let config = ConnectionConfig::default().byte_stream(true);
    let listen = ListenConfig::default().connection(config.clone());
    let mut listener = dispatcher.listen("tcp://127.0.0.1:0", listen).unwrap();
    let dialled = dispatcher.connect(listener.local_address(), config).blocking().unwrap();
    let [mut one, mut other] = [dialled, listener.blocking_accept().unwrap()].map(|mut connection| {
        let socket = TcpStream::from(connection.take_socket().unwrap().fd);
        socket.set_nonblocking(false).unwrap();
        socket
    });
    let cloned = listener.try_clone_socket().unwrap();
    drop(listener);
    dispatcher.shutdown();
    // These get the numbers that the dispatcher has had.
    let mut pairs: Vec<_> = (0..10).map(|_| UnixStream::pair().unwrap()).collect();
    let child = Child::fork(|| {
        one.write_all(b"!").unwrap();
        other.read_exact(&mut [0]).unwrap();
        for (one, other) in &mut pairs {
            one.write_all(b"!").unwrap();
            other.read_exact(&mut [0]).unwrap();
        }
        cloned.set_nonblocking(false).unwrap();
        let _client = TcpStream::connect(cloned.local_addr().unwrap()).unwrap();
        cloned.accept().unwrap();
    });
    child.finish();
}

/// A daemon binds its port, forks, and serves in the child.
#[test]
fn a_local_dispatcher_goes_on_in_the_child_of_its_thread() {
    if !is_alone() {
        return;
    }
    let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    let service = Closures::default().with("first", |context, _| reply(context, b"served"));
    let server = Server::builder().service(service).on(local.handle()).listen("tcp://127.0.0.1:0").start().unwrap();
    let child = Child::fork(|| {
        let response = local.block_on(async {
            let channel = Channel::builder(server.address()).timeout(LONG).connect_lazy().unwrap();
            channel.call(raw("first", b"")).await
        });
        assert_eq!(response.unwrap().message, "served");
    });
    child.finish();
}

/// The thread that runs a server forks a worker, as Python's `multiprocessing` does.
#[test]
fn a_local_dispatcher_can_stay_in_the_parent() {
    if !is_alone() {
        return;
    }
    let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap().stay_in_parent();
    let service = Closures::default().with("first", |context, _| reply(context, b"served"));
    let server = Server::builder().service(service).on(local.handle()).listen("auto://127.0.0.1:0").start().unwrap();
    let channel = Channel::builder(server.address()).on(local.handle()).timeout(LONG).connect_lazy().unwrap();
    local.block_on(channel.connected()).unwrap();

    let mut local = Some(local);
    Child::fork(|| {
        let inherited = local.take().unwrap();
        assert!(catch_unwind(AssertUnwindSafe(|| inherited.turn())).is_err());
    })
    .finish();
    let local = local.unwrap();
    assert_eq!(local.block_on(channel.call(raw("first", b""))).unwrap().message, "served");

    let port = server.address().host_port().unwrap().port;
    let (mut ours, mut theirs) = UnixStream::pair().unwrap();
    let mut child = Child::fork(|| {
        theirs.write_all(b"!").unwrap();
        theirs.read_exact(&mut [0]).unwrap();
    });
    child.start();
    ours.read_exact(&mut [0]).expect("the child has replaced its sockets");
    drop((local, channel, server));
    TcpListener::bind(("127.0.0.1", port)).unwrap();
    ours.write_all(b"!").unwrap();
    child.finish();
}
