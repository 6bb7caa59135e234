//! Calls that time out must not slow down the others.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use testkit::echo::{EchoClient, EchoRequest, EchoResponse, echo_server};
use ucrpc::transport::{ConnectionConfig, Dispatcher, DispatcherConfig, spawn_local};
use ucrpc::{CallContext, Channel, Code, Server, Status};

const CALLS: usize = 100_000;

/// One in so many calls times out. A tenth of them is enough for an unoptimised build.
const EVERY: usize = if cfg!(debug_assertions) { 10 } else { 1 };

/// How much CPU time this process may use while another call waits. Usually it is about ten milliseconds.
const MOST: Duration = Duration::from_secs(1);

/// Answers at once, or never if the request says so.
struct Service;

impl echo_server::Echo for Service {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.sleep_ms > 0 {
            std::future::pending::<()>().await;
        }
        Ok(EchoResponse { payload: request.payload })
    }
}

fn dispatcher() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).unwrap()
}

/// Starts calls with `late`, a few at a time. Waits for those that time out, which takes two to five seconds from their
/// start.
async fn time_out(late: EchoClient, client: EchoClient, on: Dispatcher) {
    let left = Rc::new(Cell::new(CALLS / EVERY));
    for i in 0..CALLS {
        let mut call = late.echo(EchoRequest { sleep_ms: 1, ..EchoRequest::default() });
        if i % EVERY == 0 {
            // Their deadlines are not in the order of their starts.
            call = call.timeout(Duration::from_secs(2) + Duration::from_micros(30) * (i * 7919 % CALLS) as u32);
        }
        let (call, left) = (call.into_future(), left.clone());
        spawn_local(async move {
            if call.await.is_err_and(|status| status.code() == Code::ERPCTIMEDOUT) {
                left.set(left.get() - 1);
            }
        })
        .unwrap();
        if i % 100 == 0 {
            // Wait until the server has received all of them.
            client.echo(EchoRequest::default()).await.unwrap();
        }
    }
    while left.get() > 0 {
        on.sleep_until(Instant::now() + Duration::from_millis(10)).await;
    }
}

/// The CPU time that this process has used.
fn worked() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap()
}

/// Makes one call after the other until `done` is true. Returns the longest time of a call, and the most CPU time that
/// this process has used during one. Other load on the machine affects the first figure, but hardly the second.
async fn slowest(client: EchoClient, on: Dispatcher, done: Rc<Cell<bool>>) -> (Duration, Duration) {
    let (mut slowest, mut most) = (Duration::ZERO, Duration::ZERO);
    while !done.get() {
        let (start, before) = (Instant::now(), worked());
        client.echo(EchoRequest::default()).await.unwrap();
        slowest = slowest.max(start.elapsed());
        most = most.max(worked() - before);
        on.sleep_until(Instant::now() + Duration::from_millis(1)).await;
    }
    (slowest, most)
}

/// Makes calls that time out, to the server or to `elsewhere`. Makes others at the same time, on the same dispatcher.
fn check(elsewhere: Option<&str>) {
    // The CPU time of other tests must not count.
    if !crate::bed::is_alone() {
        return;
    }
    let (serving, calling) = (dispatcher(), dispatcher());
    let server = Server::builder().service(echo_server::EchoServer::new(Service)).on(&serving);
    let server = server.listen("tcp://127.0.0.1:0").start().unwrap();
    let client = |address: &str| {
        let patient = ConnectionConfig::default().connect_timeout(Duration::from_secs(60));
        let channel = Channel::builder(address).on(&calling).transport(patient).timeout(Duration::from_secs(60));
        EchoClient::new(channel.connect_lazy().unwrap())
    };
    let beside = client(&server.address().to_string());
    beside.echo(EchoRequest::default()).blocking().unwrap();
    let late = elsewhere.map_or(beside.clone(), client);
    let (tell, hear) = mpsc::channel();
    let on = calling.clone();
    calling.spawn_task(move || async move {
        let done = Rc::new(Cell::new(false));
        let (others, ended, here) = (beside.clone(), done.clone(), on.clone());
        spawn_local(async move {
            time_out(late, others, here).await;
            ended.set(true);
        })
        .unwrap();
        tell.send(slowest(beside, on, done).await).unwrap();
    });
    let (slowest, most) = hear.recv_timeout(Duration::from_secs(120)).expect("the calls end");
    println!("the slowest call next to {} that timed out took {slowest:?}, {most:?} of work", CALLS / EVERY);
    assert!(most < MOST, "{most:?}");
    drop(server);
    [serving, calling].iter().for_each(Dispatcher::shutdown);
}

#[test]
fn calls_that_time_out_do_not_hold_up_others_among_a_hundred_thousand() {
    check(None);
}

#[test]
fn calls_that_wait_for_a_connection_do_not_hold_up_others_by_the_hundred_thousand() {
    // This listener accepts connections, and never answers the hello.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    check(Some(&format!("auto://{}", silent.local_addr().unwrap())));
}
