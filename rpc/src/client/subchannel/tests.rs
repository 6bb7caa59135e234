//! The transitions of a subchannel. The servers are bare sockets, which a channel to `unix://` opens without a handshake.

// The test kit depends on this crate, which therefore takes only this file.
#[path = "../../../../tests/kit/src/wait.rs"]
#[allow(unreachable_pub, dead_code, reason = "it is a part of a library")]
mod wait;

use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::AtomicU32;
use std::task::{Context, Wake};

use ucrpc_transport::{Dispatcher, DispatcherConfig};

use self::wait::Wait;
use super::*;
use crate::call::{CallOptions, MethodName};
use crate::client::{ChannelBuilder, ChannelCall, ConnectionType, RawCall, RawCaller};
use crate::wire::MessageBuf;
use crate::{Channel, Deadline};

const HOUR: Duration = Duration::from_secs(3600);
const NEVER: Backoff = Backoff { first: HOUR, max: HOUR, jitter: 0.0 };

/// The address of a server that may be absent.
struct Socket(PathBuf);

impl Socket {
    fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("ucrpc-subchannel-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        Self(std::env::temp_dir().join(name))
    }

    fn address(&self) -> String {
        format!("unix://{}", self.0.display())
    }

    fn listen(&self) -> UnixListener {
        UnixListener::bind(&self.0).unwrap()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Woken {
    fn is_set(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

const PATIENTLY: Wait = Wait::up_to(Duration::from_secs(60));

#[track_caller]
fn comes_to(subchannel: &Subchannel, state: ServerState) -> SubchannelSnapshot {
    PATIENTLY.blocking(&format!("it is {state}"), || subchannel.snapshot().state == state);
    subchannel.snapshot()
}

/// A channel that waits for its servers, and whose backoff never ends by itself.
fn build(builder: ChannelBuilder) -> (Channel, Dispatcher) {
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let builder = builder.on(&dispatcher).reconnect(NEVER).wait_for_ready(true).timeout(None);
    (builder.connect_lazy().unwrap(), dispatcher)
}

/// The first subchannel of a cluster's server.
fn of_cluster(channel: &Channel, socket: &Socket) -> Arc<Subchannel> {
    let snapshot = channel.inner.endpoints.as_ref().unwrap().snapshot();
    let mut all = snapshot.whole.listed.iter().map(|server| &server.subchannels().all[0]);
    all.find(|subchannel| subchannel.endpoint.address.to_string() == socket.address()).unwrap().clone()
}

fn start(caller: &impl RawCaller<Future = ChannelCall>) -> ChannelCall {
    let method = MethodName::from_static("test.Service", "Method");
    let message = MessageBuf::with_capacity(0, method.len());
    caller.call(RawCall { method, message, options: CallOptions::default() })
}

/// Polls a future that must wait, and returns the flag that its waker sets.
fn poll_pending(future: &mut (impl Future + Unpin)) -> Arc<Woken> {
    let woken = Arc::<Woken>::default();
    assert!(Pin::new(future).poll(&mut Context::from_waker(&woken.clone().into())).is_pending());
    woken
}

#[test]
fn a_subchannel_fails_recovers_loses_its_connection_and_shuts_down() {
    let socket = Socket::new();
    let (channel, _dispatcher) = build(Channel::builder(socket.address()));
    let subchannel = &channel.inner.subchannels.all[0];
    assert!(!subchannel.retry_now());
    assert_eq!(subchannel.snapshot().state, ServerState::Idle);

    subchannel.connect(&channel.inner, false);
    let failed = comes_to(subchannel, ServerState::Down);
    assert!(failed.cause.is_some() && failed.requested.is_none());
    subchannel.connect(&channel.inner, false);
    assert!(subchannel.retry_now());
    PATIENTLY.blocking("it has failed again", || subchannel.snapshot().requested.is_none());
    assert_eq!(channel.stats().failed_connects, 2, "only `retry_now` ends the backoff");
    assert_eq!(subchannel.snapshot().since, failed.since);

    let listener = socket.listen();
    assert!(subchannel.retry_now());
    assert!(comes_to(subchannel, ServerState::Open).cause.is_none());
    drop(listener.accept().unwrap());
    assert!(comes_to(subchannel, ServerState::Idle).cause.is_some());

    subchannel.connect(&channel.inner, false);
    let conn = comes_to(subchannel, ServerState::Open).conn.unwrap();
    subchannel.shut_down();
    assert!(!conn.takes_calls());
    subchannel.connect(&channel.inner, false);
    subchannel.lost(&conn, Code::ECLOSE.into());
    assert!(matches!(subchannel.lock().state, State::Shutdown));
    assert_eq!(channel.stats().connects, 2);
}

#[test]
fn the_end_of_a_replaced_connection_changes_nothing() {
    let socket = Socket::new();
    let _listener = socket.listen();
    let (channel, _dispatcher) = build(Channel::builder(socket.address()));
    let subchannel = &channel.inner.subchannels.all[0];
    // The call keeps the connection from closing.
    let _call = start(&channel);
    let old = comes_to(subchannel, ServerState::Open).conn.unwrap();
    old.retire();
    assert_eq!(subchannel.snapshot().state, ServerState::Leaving);
    channel.block_on(channel.connected()).unwrap();
    subchannel.lost(&old, Code::ECLOSE.into());
    assert!(!Arc::ptr_eq(&subchannel.open().unwrap(), &old));
}

#[test]
fn the_end_of_the_dispatcher_shuts_down_a_subchannel_that_backs_off_and_wakes_its_calls() {
    let socket = Socket::new();
    let (channel, dispatcher) = build(Channel::builder(socket.address()));
    let mut call = start(&channel);
    comes_to(&channel.inner.subchannels.all[0], ServerState::Down);
    let woken = poll_pending(&mut call);
    dispatcher.shutdown();
    PATIENTLY.blocking("the call is woken", || woken.is_set());
    assert_eq!(channel.block_on(call).unwrap_err().code(), Code::ECLOSE);
}

#[test]
fn a_stream_makes_an_upgrade_urgent_and_waits_for_its_end() {
    let socket = Socket::new();
    let _listener = socket.listen();
    let (channel, _dispatcher) = build(Channel::builder(socket.address()));
    let subchannel = &channel.inner.subchannels.all[0];
    channel.block_on(channel.connected()).unwrap();
    let conn = subchannel.open().unwrap();
    subchannel.enter(subchannel.lock(), State::Ready(conn.clone(), Upgrade::Planned));
    assert!(subchannel.pick(false).is_some() && subchannel.pick(true).is_none());

    let mut opening = Box::pin(channel.inner.open(Deadline::NEVER, true));
    let woken = poll_pending(&mut opening);
    assert!(matches!(subchannel.lock().state, State::Ready(_, Upgrade::Urgent)));
    subchannel.enter(subchannel.lock(), State::Ready(conn, Upgrade::None));
    assert!(woken.is_set() && subchannel.pick(true).is_some());
}

#[test]
fn a_cluster_backs_off_from_a_server_that_closes_each_connection_but_not_after_closing_one_itself() {
    let [good, flapping] = [Socket::new(), Socket::new()];
    let listeners = [good.listen(), flapping.listen()];
    let (channel, _dispatcher) = build(Channel::builder(good.address()).address(flapping.address()));
    // Each look keeps the discovery task awake.
    let after_connects = |count| {
        PATIENTLY.blocking("it has connected", || channel.inner.is_ready() && channel.stats().connects == count);
        comes_to(&of_cluster(&channel, &flapping), ServerState::Open);
    };
    for count in [2, 3] {
        after_connects(count);
        drop(listeners[1].accept().unwrap());
    }
    PATIENTLY.blocking("calls no longer wait for it", || {
        let snapshot = channel.inner.endpoints.as_ref().unwrap().snapshot_for_call();
        snapshot.whole.listed.iter().any(|server| server.state == ServerState::Idle && !server.is_due)
    });
    let subchannel = of_cluster(&channel, &flapping);
    assert!(subchannel.is_backing_off(&NEVER, true, Instant::now() + HOUR / 2));

    subchannel.connect(&channel.inner, false);
    after_connects(4);
    subchannel.disconnect();
    after_connects(5);
}

#[test]
fn a_pooled_call_that_waits_for_one_server_does_not_hold_up_calls_to_another() {
    let [absent, present] = [Socket::new(), Socket::new()];
    let _listener = present.listen();
    let builder = Channel::builder(absent.address()).address(present.address());
    let (channel, _dispatcher) = build(builder.connections(ConnectionType::Pooled(1)));
    channel.block_on(channel.connected()).unwrap();
    let parts = channel.block_on(channel.all().parts()).unwrap();
    let mut waiting = start(&parts[0]);
    poll_pending(&mut waiting);
    let first = start(&parts[1]);
    assert_eq!(channel.stats().in_flight, 1);

    let mut second = start(&parts[1]);
    let woken = poll_pending(&mut second);
    drop(first);
    PATIENTLY.blocking("the next call is woken", || woken.is_set());
    poll_pending(&mut second);
    assert_eq!(channel.stats().in_flight, 1);
}

#[test]
fn a_channel_that_avoids_rdma_says_why() {
    let server = crate::Server::builder().listen("auto://127.0.0.1:0").start().unwrap();
    let (channel, dispatcher) = build(Channel::builder(server.address()));
    let config = ucrpc_transport::ConnectionConfig::default().tcp_first(true);
    let earlier = dispatcher.connect(server.address(), config).into_connection();
    channel.block_on(earlier.opened()).unwrap();

    let mut rdma = route(earlier.info().unwrap());
    rdma.is_rdma = true;
    for _ in 0..2 {
        channel.inner.subchannels.all[0].lock().retry.note_break(rdma, Instant::now());
    }

    channel.block_on(channel.connected()).unwrap();
    let reason = channel.connection_infos()[0].fallback_reason.clone().expect("a reason");
    assert!(reason.to_string().contains("keep breaking"), "{reason}");
}
