//! A forked process has the memory of its parent, but not the threads. Each test runs alone, so that no other one holds
//! a lock at the fork.

mod bytes;
mod sockets;

use std::os::fd::{AsRawFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, WaitOptions, getrlimit, setrlimit, waitpid};
use ucrpc::raw::call::{CallOptions, MethodName};
use ucrpc::raw::client::{RawCall, RawCaller};
use ucrpc::raw::wire::MessageBuf;
use ucrpc::transport::{Dispatcher, DispatcherConfig};
use ucrpc::{Channel, Code, Server};

use crate::bed::is_alone;

/// Enough for anything on a busy machine.
const LONG: Duration = Duration::from_secs(20);

/// A forked process that waits until it is started.
struct Child {
    pid: Pid,
    start: Option<OwnedFd>,
}

impl Child {
    /// The parent drops `check`, and with it its copy of what that owns.
    fn fork(check: impl FnOnce()) -> Self {
        let (wait, start) = rustix::pipe::pipe().unwrap();
        let pid = fork(|| {
            rustix::io::read(&wait, &mut [0]).unwrap();
            check();
        });
        Self { pid, start: Some(start) }
    }

    fn start(&mut self) {
        if let Some(start) = self.start.take() {
            rustix::io::write(start, b"!").unwrap();
        }
    }

    /// Lets the child run its check, and fails if that does.
    fn finish(mut self) {
        self.start();
        let (_, status) = waitpid(Some(self.pid), WaitOptions::empty()).unwrap().unwrap();
        assert_eq!(status.exit_status(), Some(0), "the child: {status:?}");
    }
}

/// Runs `check` in a child, which ends with 1 if it panics. A child that hangs, or that nobody starts, dies of a signal.
fn fork(check: impl FnOnce()) -> Pid {
    // SAFETY: the child runs what the test is about, and ends without running anything else of the parent's.
    unsafe {
        let child = libc::fork();
        assert!(child >= 0, "{}", std::io::Error::last_os_error());
        Pid::from_raw(child).unwrap_or_else(|| {
            libc::alarm(3 * LONG.as_secs() as u32);
            libc::_exit(i32::from(catch_unwind(AssertUnwindSafe(check)).is_err()))
        })
    }
}

/// Goes on with `rest` in a child, while this process ends without closing anything.
fn orphan(rest: impl FnOnce()) -> ! {
    let mut rest = Some(rest);
    fork(|| rest.take().unwrap()());
    // SAFETY: ends the process.
    unsafe { libc::_exit(0) }
}

/// Closes a child's other descriptors, except for the standard ones.
fn close_all_but(kept: &impl AsRawFd) {
    for fd in (3..1024).filter(|fd| *fd != kept.as_raw_fd()) {
        // SAFETY: the child ends without using or dropping their owners.
        unsafe { libc::close(fd) };
    }
}

/// Like [`is_alone`], and lets UCX use these transports there.
fn is_alone_with_ucx(transports: &str) -> bool {
    let is_alone = is_alone();
    if is_alone {
        // SAFETY: the only other thread waits for this test.
        unsafe { std::env::set_var("UCX_TLS", transports) };
    }
    is_alone
}

/// A channel whose connection no faster one will replace.
fn connect(server: &Server) -> Channel {
    let channel = Channel::builder(server.address()).timeout(LONG).connect_lazy().unwrap();
    channel.block_on(channel.connected()).unwrap();
    channel
}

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

/// No deadline ends these waits, and nobody in the child sends what the channel's queue has.
#[test]
fn a_channel_without_a_timeout_fails_at_once_in_a_forked_child() {
    if !is_alone() {
        return;
    }
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let server = Server::builder().on(&dispatcher).listen("tcp://127.0.0.1:0").start().unwrap();
    let nobody = format!("unix://{}/nobody", tempfile::tempdir().unwrap().path().display());
    let endless = |channel: ucrpc::ChannelBuilder| channel.on(&dispatcher).timeout(None).connect_lazy().unwrap();
    let open = endless(Channel::builder(server.address()));
    assert_eq!(ask(&open), Code::ENOSERVICE);
    let backoff = ucrpc::Backoff { first: LONG, max: LONG, jitter: 0.0 };
    let waiting = endless(Channel::builder(nobody).wait_for_ready(true).reconnect(backoff));
    assert!(futures_util::FutureExt::now_or_never(waiting.connected()).is_none());
    testkit::wait::eventually("the channel backs off", || {
        waiting.health()[0].state == ucrpc::cluster::ServerState::Down
    });
    // The dispatcher holds no lock of the channel after it has answered this.
    assert_eq!(ask(&open), Code::ENOSERVICE);

    let child = Child::fork(|| {
        assert_eq!([ask(&open), ask(&waiting)], [Code::ECLOSE; 2]);
        assert_eq!(waiting.block_on(waiting.connected()).unwrap_err().code(), Code::ECLOSE);
    });
    child.finish();
    assert_eq!(ask(&open), Code::ENOSERVICE);
    dispatcher.shutdown();
}
