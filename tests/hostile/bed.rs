//! A server whose methods are closures, and other clients, which must not be disturbed.

use std::collections::HashMap;
use std::pin::Pin;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use testkit::{backends::TCP, wait::eventually};
use ucrpc::raw::call::{CallOptions, MethodName, Reply};
use ucrpc::raw::client::{RawCall, RawCaller};
use ucrpc::raw::server::ServerBuilder;
use ucrpc::raw::service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor};
use ucrpc::raw::wire::MessageBuf;
use ucrpc::{CallContext, Channel, Code, Dispatcher, DispatcherConfig, Server, Service, Status};

pub type Handler = Box<dyn Fn(CallContext, Bytes) -> ReplyFuture + Send + Sync>;

/// A service with a closure for each method. `echo` is always there.
#[derive(Default)]
pub struct Closures(HashMap<u32, Handler>);

/// The names of the methods, in the order of their closures.
const METHODS: [&str; 4] = ["echo", "first", "second", "third"];

pub static DESCRIPTOR: ServiceDescriptor = ServiceDescriptor {
    name: "test.Closures",
    methods: &[method(METHODS[0]), method(METHODS[1]), method(METHODS[2]), method(METHODS[3])],
};

const fn method(name: &'static str) -> MethodDescriptor {
    MethodDescriptor { name, client_streaming: false, server_streaming: false }
}

impl Closures {
    pub fn with(
        mut self,
        name: &str,
        handler: impl Fn(CallContext, Bytes) -> ReplyFuture + Send + Sync + 'static,
    ) -> Self {
        let id = DESCRIPTOR.method(name).expect("one of the methods");
        self.0.insert(id.0, Box::new(handler));
        self
    }
}

impl Service for Closures {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        &DESCRIPTOR
    }

    fn method(&self, name: &str) -> Option<MethodId> {
        assert_ne!(name, "panic", "a panic of the service's own table of methods");
        DESCRIPTOR.method(name)
    }

    fn call(&self, method: MethodId, context: CallContext, message: Bytes) -> ReplyFuture {
        match self.0.get(&method.0) {
            Some(handler) => handler(context, message),
            None => reply(context, &message),
        }
    }
}

/// A handler that answers at once.
pub fn reply(context: CallContext, message: &[u8]) -> ReplyFuture {
    let result = Ok(MessageBuf::copy_from_slice(message, 0));
    Box::pin(std::future::ready(Reply { result, context }))
}

/// The dispatchers of server and client, a channel that is attacked, and one that must not notice.
pub struct WitnessedServer {
    pub on: testkit::bed::Bed,
    pub server: Server,
    /// The channel whose connection is attacked.
    pub channel: Channel,
    /// A channel that was connected before.
    witness: Channel,
}

impl WitnessedServer {
    pub fn new(server: ServerBuilder) -> Self {
        without_backtraces();
        let on = testkit::bed::Bed::spawn(&TCP, DispatcherConfig::default(), DispatcherConfig::default());
        let server = server.on(&on.server).listen(TCP.listen).start().unwrap();
        let connect = || Self::channel_on(&on.client, &server);
        let (channel, witness) = (connect(), connect());
        let bed = Self { on, server, channel, witness };
        assert_eq!(call(&bed.witness, "echo", b"before"), Ok(Bytes::from_static(b"before")));
        bed
    }

    fn channel_on(dispatcher: &Dispatcher, server: &Server) -> Channel {
        // This is generous, because other tests share the machine.
        Channel::builder(server.address()).on(dispatcher).timeout(Duration::from_secs(20)).connect_lazy().unwrap()
    }

    /// Another channel to the server.
    pub fn another(&self) -> Channel {
        Self::channel_on(&self.on.client, &self.server)
    }

    /// Checks that calls still succeed, on the earlier connection and on a new one.
    pub fn check_others(&self) {
        assert_eq!(call(&self.witness, "echo", b"after"), Ok(Bytes::from_static(b"after")));
        assert_eq!(self.witness.stats().connects, 1, "the witness lost its connection");
        assert_eq!(call(&self.another(), "echo", b"new"), Ok(Bytes::from_static(b"new")));
    }

    /// Checks that nothing is left of the attack.
    pub fn finish(self) {
        self.check_others();
        eventually("no call runs", || self.server.stats().running + self.server.stats().running_bytes == 0);
        let Self { on, server, channel, witness } = self;
        drop((server, channel, witness));
        on.rest();
        on.finish();
    }
}

pub fn raw(method: &'static str, message: &[u8]) -> RawCall {
    let method = MethodName::from_static(DESCRIPTOR.name, method);
    RawCall { method, message: MessageBuf::copy_from_slice(message, 0), options: CallOptions::default() }
}

pub fn call(channel: &Channel, method: &'static str, message: &[u8]) -> Result<Bytes, Code> {
    channel.block_on(channel.call(raw(method, message))).map(|r| r.message).map_err(|status: Status| status.code())
}

/// A future whose destructor panics.
pub struct PanicsInDrop<F>(pub Pin<Box<F>>);

impl<F: Future> Future for PanicsInDrop<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> std::task::Poll<F::Output> {
        self.0.as_mut().poll(cx)
    }
}

impl<F> Drop for PanicsInDrop<F> {
    fn drop(&mut self) {
        panic!("in a destructor");
    }
}

/// On a busy machine, printing a backtrace holds up a dispatcher until its peers take it for dead.
fn without_backtraces() {
    std::panic::set_hook(Box::new(|panic| eprintln!("{panic}")));
}

/// Runs the calling test in a process of its own, and checks its result. Returns true in that process.
pub fn is_alone() -> bool {
    const ALONE: &str = "UCRPC_HOSTILE_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let test = std::thread::current();
    let mut command = Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--exact", test.name().unwrap(), "--nocapture"]).env(ALONE, "1").output().unwrap();
    let (said, complained) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{said}{complained}");
    assert!(output.status.success() && said.contains("1 passed"));
    false
}
