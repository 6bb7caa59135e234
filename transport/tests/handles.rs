//! Handles keep their promises, whatever happens to their dispatchers.

mod util;

use std::{
    future::Future,
    net::TcpListener,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::{Duration, Instant},
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use ucrpc_transport::{
    Address, ConnectionConfig, Dispatcher, DispatcherConfig, Dispatchers, ErrorKind, Frame, ListenConfig,
    LocalDispatcher, Placement, WaitPolicy,
};

use self::util::wait::{Wait, eventually};

fn dispatcher_config() -> DispatcherConfig {
    DispatcherConfig::default().ucx(false)
}

fn connection_config() -> ConnectionConfig {
    ConnectionConfig::default().keepalive(None)
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Waits for a future, with a time limit.
fn within<F: Future>(what: &str, future: F) -> F::Output {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let deadline = Instant::now() + Duration::from_secs(20);
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        assert!(!left.is_zero(), "{what} never ended");
        std::thread::park_timeout(left);
    }
}

#[test]
fn a_listener_on_a_stopped_dispatcher_says_so() {
    let dispatcher = Dispatcher::spawn(dispatcher_config()).expect("dispatcher");
    dispatcher.shutdown();
    for address in ["mem://stopped-listener", "tcp://127.0.0.1:0"] {
        let address: Address = address.parse().expect("address");
        let mut listener = dispatcher.listen(&address, ListenConfig::default()).expect("bind");
        let error = within("accept", listener.accept()).expect_err("nobody accepts");
        assert_eq!(error.kind(), ErrorKind::Stopped, "{address}");
    }
}

#[test]
fn a_stopped_dispatcher_gets_no_sockets() {
    let all = Dispatchers::spawn(2, &dispatcher_config(), Placement::RoundRobin).expect("dispatchers");
    let client = Dispatcher::spawn(dispatcher_config()).expect("dispatcher");
    let address: Address = "tcp://127.0.0.1:0".parse().expect("address");
    let config = ListenConfig::default().max_handshakes(1);
    let mut listener = all.listen(&address, config).expect("listen");
    all.all()[1].shutdown();
    for _ in 0..6 {
        within("connect", client.connect(listener.local_address(), connection_config())).expect("the other serves");
        within("accept", listener.accept()).expect("accept");
    }
    all.shutdown();
    client.shutdown();
}

#[test]
fn a_readiness_descriptor_waits_for_the_look_up() {
    let dispatcher = Dispatcher::spawn(dispatcher_config()).expect("dispatcher");
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let port = listener.local_addr().expect("address").port();
    let framed = ConnectionConfig::default().keepalive(None);
    let address: Address = format!("tcp://localhost:{port}").parse().expect("address");
    for _ in 0..20 {
        let connection = dispatcher.connect(&address, framed.clone()).into_connection();
        let fd = connection.readiness_fd().expect("descriptor");
        let (_stream, _) = listener.accept().expect("the look-up is over");
        let mut fds = [PollFd::new(&fd, PollFlags::empty())];
        poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 20_000_000 })).expect("poll");
        assert!(!fds[0].revents().contains(PollFlags::ERR), "it broke while it was being opened");
        connection.abort();
        let mut fds = [PollFd::new(&fd, PollFlags::empty())];
        poll(&mut fds, Some(&Timespec { tv_sec: 20, tv_nsec: 0 })).expect("poll");
        assert!(fds[0].revents().contains(PollFlags::ERR), "the end shows");
    }
    // This name does not exist.
    let address: Address = "tcp://no-such-host.invalid:1".parse().expect("address");
    let connection = dispatcher.connect(&address, framed).into_connection();
    let fd = connection.readiness_fd().expect("descriptor");
    let mut fds = [PollFd::new(&fd, PollFlags::empty())];
    poll(&mut fds, Some(&Timespec { tv_sec: 30, tv_nsec: 0 })).expect("poll");
    assert!(fds[0].revents().contains(PollFlags::ERR), "the failed look-up shows");
    dispatcher.shutdown();
}

#[test]
fn a_mem_client_that_gave_up_is_gone() {
    let server = LocalDispatcher::new(dispatcher_config()).expect("dispatcher");
    let client = Dispatcher::spawn(dispatcher_config()).expect("dispatcher");
    let address: Address = "mem://gave-up".parse().expect("address");
    let config = ListenConfig::default().connection(connection_config());
    let mut listener = server.handle().listen(&address, config).expect("listen");
    let hasty = connection_config().connect_timeout(Duration::from_millis(30));
    // The server's dispatcher does not run yet, so the hello gets no answer.
    let error = within("connect", client.connect(&address, hasty)).expect_err("nobody answers");
    assert_eq!(error.kind(), ErrorKind::TimedOut);
    // The client has gone. Either the server's handshake fails, or the accepted connection ends.
    let handle = server.handle();
    let ended = server.block_on(async {
        let mut end = pin!(async move {
            let mut connection = listener.accept().await.expect("the listener lives");
            connection.recv().await.expect_err("nobody sends").kind()
        });
        let late = Instant::now() + Duration::from_secs(10);
        loop {
            let mut nap = pin!(handle.sleep_until(Instant::now() + Duration::from_millis(5)));
            let kind = std::future::poll_fn(|cx| match end.as_mut().poll(cx) {
                Poll::Ready(kind) => Poll::Ready(Some(kind)),
                Poll::Pending => nap.as_mut().poll(cx).map(|()| None),
            })
            .await;
            let stats = handle.stats();
            if kind.is_some() || stats.handshakes_failed > 0 || Instant::now() > late {
                return (kind, stats.handshakes, stats.connections);
            }
        }
    });
    std::assert_matches!(ended, (None | Some(ErrorKind::Reset | ErrorKind::Closed), 0, _));
    client.shutdown();
}

#[test]
fn handshakes_are_counted() {
    let server = Dispatcher::spawn(dispatcher_config()).expect("dispatcher");
    let address: Address = "tcp://127.0.0.1:0".parse().expect("address");
    let listener = server.listen(&address, ListenConfig::default()).expect("listen");
    let text = listener.local_address().to_string();
    let silent = std::net::TcpStream::connect(text.trim_start_matches("tcp://")).expect("connect");
    let soon = Wait::up_to(Duration::from_secs(3));
    soon.blocking("a silent client is a handshake", || server.stats().handshakes == 1);
    drop(silent);
    soon.blocking("it is none when it is gone", || server.stats().handshakes == 0);
    server.shutdown();
}

#[test]
fn returned_memory_does_not_count_as_a_lost_wake_up() {
    let config = || DispatcherConfig::default().wait(WaitPolicy::Event);
    let server = Dispatcher::spawn(config()).expect("dispatcher");
    let client = Dispatcher::spawn(config()).expect("dispatcher");
    let address: Address = "ucx://127.0.0.1:0".parse().expect("address");
    let config = ListenConfig::default().connection(connection_config());
    let mut listener = server.listen(&address, config).expect("listen");
    let sending = within("connect", client.connect(listener.local_address(), connection_config())).expect("ucx");
    let mut receiving = within("accept", listener.accept()).expect("accept");
    sending.try_send(Frame::new(&b"head"[..], vec![1_u8; 16_000])).expect("send");
    let frame = within("recv", receiving.recv()).expect("recv");
    // When only the detector has ended two sleeps, the dispatcher has no work left.
    let rests = || server.stats().detector_timeouts;
    let before = rests();
    eventually("a rest", || rests() >= before + 2);
    assert_eq!(server.stats().ucx_held, 1, "this test needs a message in UCX's own memory");
    drop(frame);
    eventually("the return", || server.stats().ucx_held == 0);
    assert_eq!(server.stats().wake_detector_hits, 0);
    sending.abort();
    receiving.abort();
    client.shutdown();
    server.shutdown();
}
