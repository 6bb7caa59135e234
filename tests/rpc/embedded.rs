//! Servers and channels whose dispatcher runs inside another event loop.

use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use testkit::{
    calls::{bytes_of, request},
    echo::{EchoClient, EchoRequest, EchoServer, Service, UNTIL_OPEN, Way},
};
use ucrpc::raw::client::RawCaller;
use ucrpc::{Channel, Code, LocalDispatcher, Server};

use crate::bed::{Bed, Case, cases};
use crate::raw::{Plain, check_streams};

pub const CASES: &[Case] = cases![
    another_loop_runs_a_channel,
    another_loop_runs_a_server,
    the_timeout_ends_a_call_and_an_idle_descriptor_is_quiet,
];

/// Longer than a case may take, so that the timeout cannot make up for a descriptor that stays silent.
const NEVER: Duration = Duration::from_secs(3600);

/// An event loop that has nothing but `poll`.
struct Host {
    local: LocalDispatcher,
    descriptor: OwnedFd,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

impl Host {
    fn new(bed: &Bed) -> Self {
        let local = LocalDispatcher::new(bed.config.clone().detector(NEVER)).unwrap();
        Self { descriptor: local.descriptor().unwrap(), local }
    }

    fn is_readable_within(&self, timeout: Duration) -> bool {
        let timeout = Timespec::try_from(timeout).unwrap();
        poll(&mut [PollFd::new(&self.descriptor, PollFlags::IN)], Some(&timeout)) == Ok(1)
    }

    fn step(&self) {
        self.is_readable_within(self.local.timeout());
        self.local.turn();
    }

    /// Runs a future that only the dispatcher wakes.
    fn run<F: Future>(&self, future: F, enters: bool) -> F::Output {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Waker::from(woken.clone());
        let mut future = pin!(future);
        loop {
            let mut poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
            if let Poll::Ready(output) = if enters { self.local.enter(poll) } else { poll() } {
                return output;
            }
            while !woken.0.swap(false, SeqCst) {
                self.step();
            }
        }
    }
}

async fn check_calls(channel: &Channel) {
    for len in [0, 100, 20_000, 3 << 20].repeat(3) {
        let sent = bytes_of(len, len);
        assert!(*Plain::echo(channel).attachment(sent.clone()).await.unwrap().attachment() == sent);
    }
    check_streams(channel).await;
}

fn another_loop_runs_a_channel(bed: &Bed) {
    let (host, server) = (Host::new(bed), bed.serve(Plain::server()));
    let channel = bed.channel(&server).on(host.local.handle()).connect_lazy().unwrap();
    for enters in [false, true] {
        host.run(check_calls(&channel), enters);
        // The dispatcher's own loop takes over while it is asleep.
        host.local.timeout();
        host.local.block_on(check_calls(&channel));
    }
}

fn another_loop_runs_a_server(bed: &Bed) {
    let host = Host::new(bed);
    let server = bed.serve_on(&host.local.handle(), Plain::server());
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let (dispatcher, (done, is_done)) = (host.local.handle(), tokio::sync::oneshot::channel());
    let caller = std::thread::spawn(move || {
        channel.block_on(check_calls(&channel));
        dispatcher.spawn_task(move || async move { done.send(()).unwrap() });
    });
    host.run(is_done, false).unwrap();
    caller.join().unwrap();
}

fn the_timeout_ends_a_call_and_an_idle_descriptor_is_quiet(bed: &Bed) {
    let host = Host::new(bed);
    let (service, _) = Service::new(Way::Inline);
    let server = bed.serve(Server::builder().service(EchoServer::new(service)));
    let client = EchoClient::new(bed.channel(&server).on(host.local.handle()).connect_lazy().unwrap());
    host.run(client.caller().connected(), false).unwrap();
    let call = client.echo(EchoRequest { sleep_ms: UNTIL_OPEN, ..request(bytes_of(0, 1)) });
    let late = host.run(call.timeout(Duration::from_millis(20)).into_future(), false);
    assert_eq!(late.unwrap_err().code(), Code::ERPCTIMEDOUT);

    // No peer knows of this timer.
    let due = Instant::now() + Duration::from_millis(20);
    host.run(host.local.handle().sleep_until(due), false);
    assert!(Instant::now() >= due);
    while host.local.timeout().is_zero() || host.is_readable_within(Duration::ZERO) {
        host.local.turn();
    }
}
