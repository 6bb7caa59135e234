//! A forked process has the memory and the sockets of its parent, but not the threads. Each test runs alone, so that
//! no other one holds a lock at the fork.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, WaitOptions, getrlimit, setrlimit, waitpid};
use ucrpc::raw::call::{CallOptions, MethodName};
use ucrpc::raw::client::{RawCall, RawCaller};
use ucrpc::raw::wire::MessageBuf;
use ucrpc::transport::{Dispatcher, DispatcherConfig};
use ucrpc::{Channel, Code, Server};

use crate::bed::is_alone;

/// Calls a service that the server does not have. The error shows that the server has received the call.
fn ask(channel: &Channel) -> Code {
    let (method, message) = (MethodName::from_static("Nobody", "Nothing"), MessageBuf::copy_from_slice(b"", 0));
    let call = channel.call(RawCall { method, message, options: CallOptions::default() });
    channel.block_on(call).unwrap_err().code()
}

/// A child that had no descriptors for its dispatchers tries again with the next channel.
#[test]
fn a_new_channel_in_a_forked_child_has_dispatchers_of_its_own() {
    if !is_alone() {
        return;
    }
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let server = Server::builder().on(&dispatcher).listen("tcp://127.0.0.1:0").start().unwrap();
    let channel = || Channel::builder(server.address()).timeout(Duration::from_secs(20)).connect_lazy();
    assert_eq!(ask(&channel().unwrap()), Code::ENOSERVICE);
    // SAFETY: as below.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // SAFETY: ends the process if its calls do not end.
        unsafe { libc::alarm(30) };
        let usual = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..usual }).unwrap();
        let without = channel().is_err();
        setrlimit(Resource::Nofile, usual).unwrap();
        let right = without && ask(&channel().unwrap()) == Code::ENOSERVICE;
        // SAFETY: ends the process.
        unsafe { libc::_exit(i32::from(!right)) };
    }
    let (_, status) = waitpid(Pid::from_raw(child), WaitOptions::empty()).unwrap().unwrap();
    assert_eq!(status.exit_status(), Some(0));
    assert_eq!(ask(&channel().unwrap()), Code::ENOSERVICE);
    drop(server);
    dispatcher.shutdown();
}

#[test]
fn a_call_in_a_forked_child_fails_at_once_and_leaves_the_parents_connection_alone() {
    if !is_alone() {
        return;
    }
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    for address in ["tcp://127.0.0.1:0", "mem://fork"] {
        let server = Server::builder().on(&dispatcher).listen(address).start().unwrap();
        let channel = || Channel::builder(server.address()).on(&dispatcher).timeout(Duration::from_secs(20));
        let (open, lazy) = (channel().connect_lazy().unwrap(), channel().connect_lazy().unwrap());
        assert_eq!(ask(&open), Code::ENOSERVICE);
        // SAFETY: the child calls what the test is about, and ends without running anything of the parent's. No other thread
        // holds a lock that it needs: the dispatcher has nothing to do.
        let child = unsafe { libc::fork() };
        if child == 0 {
            // SAFETY: ends the process if its calls do not end.
            unsafe { libc::alarm(15) };
            let start = Instant::now();
            let codes = [ask(&open), ask(&lazy)];
            let right = codes == [Code::ECLOSE; 2] && start.elapsed() < Duration::from_secs(10);
            // SAFETY: ends the process.
            unsafe { libc::_exit(i32::from(!right)) };
        }
        let (_, status) = waitpid(Pid::from_raw(child), WaitOptions::empty()).unwrap().unwrap();
        assert_eq!(status.exit_status(), Some(0), "{address}");
        assert_eq!(ask(&open), Code::ENOSERVICE);
        assert_eq!(open.stats().stray_responses, 0, "the child wrote to the connection");
    }
    dispatcher.shutdown();
}
