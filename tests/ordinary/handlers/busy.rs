//! Handlers that hold their thread. A thread's sleep stands for work.

use std::{
    io::Write,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::Poll,
    thread::sleep,
    time::{Duration, Instant},
};

use ucrpc::{Channel, Code, Dispatcher, DispatcherConfig, Streaming, transport::spawn_local};

use super::service::{BEYOND_KEEPALIVE, LONG, PATIENTLY, block_on, connect, open_stream, request, server};
use crate::case::{EchoRequest, Over, echo_client::EchoClient};

const MS: Duration = Duration::from_millis(1);

fn dispatcher() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).unwrap()
}

/// The handler also blocks for longer than the time to connect. It blocks again after each step of a handshake over UCX.
pub async fn a_blocked_dispatcher_keeps_its_clients_and_gets_new_ones(over: &'static Over) {
    static BLOCKS: AtomicBool = AtomicBool::new(false);
    static IS_SERVED: AtomicBool = AtomicBool::new(false);
    let (blocks, each) = if over.transport == "ucx" { (8, 2400 * MS) } else { (1, 2 * BEYOND_KEEPALIVE) };
    let server = server(over.listen, move |payload| {
        if payload == b"block" && !IS_SERVED.load(SeqCst) {
            BLOCKS.store(true, SeqCst);
            tokio::task::block_in_place(|| sleep(each));
        }
        Ok(Vec::new())
    });
    let server = server.on(dispatcher()).start().unwrap();
    let channel = || Channel::builder(server.address());
    let (caller, other) = (connect(over, channel()).await, connect(over, channel()).await);
    let stream = open_stream(&other).await;
    let blocking: Vec<_> = (0..blocks).map(|_| caller.echo(request("block")).into_future()).collect();
    PATIENTLY.until("the handler blocks", || BLOCKS.load(SeqCst)).await;
    let new = channel().timeout(LONG).connect().await.unwrap();
    IS_SERVED.store(true, SeqCst);
    EchoClient::new(new).echo(request("new")).await.unwrap();
    for call in blocking {
        call.await.unwrap();
    }
    stream.await;
}

/// The handlers become ready together, as after a lock or a timer. Their number tells how long the other client has waited.
pub async fn slow_handlers_let_other_clients_in(over: &'static Over) {
    const CALLS: usize = 300;
    static WORKED: AtomicUsize = AtomicUsize::new(0);
    static IS_SERVED: AtomicBool = AtomicBool::new(false);
    let server = server(over.listen, |payload| {
        if payload == b"other" {
            IS_SERVED.store(true, SeqCst);
        } else if !IS_SERVED.load(SeqCst) {
            WORKED.fetch_add(1, SeqCst);
            sleep(20 * MS);
        }
        Ok(Vec::new())
    });
    let server = server.on(dispatcher()).start().unwrap();
    let channel = || Channel::builder(server.address());
    let (caller, other) = (connect(over, channel()).await, connect(over, channel()).await);
    other.echo(request("first")).await.unwrap();
    let slow = || caller.echo(EchoRequest { sleep_ms: 300, ..request("slow") }).into_future();
    let calls: Vec<_> = (0..CALLS).map(|_| slow()).collect();
    // By now, all have been woken.
    PATIENTLY.until("ten calls have been handled", || WORKED.load(SeqCst) >= 10).await;
    let before = WORKED.load(SeqCst);
    other.echo(request("other")).await.unwrap();
    let waited_for = WORKED.load(SeqCst) - before;
    assert!(waited_for < 50, "a call has waited for {waited_for} handlers");
    for call in calls {
        call.await.unwrap();
    }
}

/// A task that is no handler yields after each piece of work, on a dispatcher that polls its sockets rarely.
pub async fn slow_tasks_let_timers_fire(over: &'static Over) {
    let on = dispatcher();
    let server = server(over.listen, |_| Ok(Vec::new())).on(&on).start().unwrap();
    let client = connect(over, Channel::builder(server.address()).on(&on)).await;
    let (tell, told) = tokio::sync::oneshot::channel();
    on.clone().spawn_task(move || async move {
        client.echo(request("")).await.unwrap();
        let (steps, is_over) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        for _ in 0..100 {
            let (steps, is_over) = (steps.clone(), is_over.clone());
            let work = std::future::poll_fn(move |cx| {
                if is_over.load(SeqCst) {
                    return Poll::Ready(());
                }
                sleep(11 * MS);
                steps.fetch_add(1, SeqCst);
                cx.waker().wake_by_ref();
                Poll::Pending
            });
            spawn_local(work).unwrap();
        }
        // A waker that is no task, because a task would wait for its place in the queue.
        let timer = on.sleep_until(Instant::now() + 30 * MS);
        std::thread::spawn(move || {
            ucrpc::transport::park_on(timer);
            is_over.store(true, SeqCst);
            tell.send(steps.load(SeqCst)).unwrap();
        });
    });
    let steps = told.await.unwrap();
    assert!(steps < 90, "a timer of 30 ms has fired after {steps} steps of 11 ms");
}

pub async fn a_handler_may_block_on_a_nested_call(over: &'static Over) {
    let back = server(over.listen, |_| Ok(b"from behind".to_vec())).on(dispatcher()).start().unwrap();
    let nested = EchoClient::new(Channel::builder(back.address()).connect_lazy().unwrap());
    let front = server(over.listen, move |payload| {
        let (sleep_ms, timeout) = if payload == b"late" { (100_000, 100 * MS) } else { (0, LONG) };
        Ok(block_on(nested.echo(EchoRequest { sleep_ms, ..request("") }).timeout(timeout))?.payload.to_vec())
    });
    let front = front.start().unwrap();
    // Enough clients to reach each default dispatcher.
    for _ in 0..4 {
        let client = connect(over, Channel::builder(front.address())).await;
        assert_eq!(client.echo(request("")).await.unwrap().payload, "from behind");
        let error = client.echo(request("late")).await.unwrap_err();
        assert!(error.to_string().contains("timed out"), "{error}");
    }
}

pub async fn a_handler_that_would_wait_for_itself_fails_alone(over: &'static Over) {
    let back = server(over.listen, |_| Ok(Vec::new())).start().unwrap();
    let shared = dispatcher();
    let channel = || Channel::builder(back.address()).on(&shared);
    let (open, lazy) = (connect(over, channel()).await, EchoClient::new(channel().connect_lazy().unwrap()));
    open.echo(request("")).await.unwrap();
    let unopened = channel().connect_lazy().unwrap();
    let front = server(over.listen, move |payload| {
        match payload {
            b"open" => drop(block_on(open.echo(request("")))?),
            b"lazy" => drop(block_on(lazy.echo(request("")))?),
            b"connect" => block_on(unopened.connected())?,
            _ => {}
        }
        Ok(Vec::new())
    });
    let front = front.on(&shared).start().unwrap();
    let client = connect(over, Channel::builder(front.address())).await;
    let (_sender, requests) = Streaming::channel(1);
    let mut errors = vec![client.join(requests).await.unwrap_err()];
    for how in ["open", "lazy", "connect"] {
        errors.push(client.echo(request(how)).await.unwrap_err());
    }
    for error in errors {
        assert!(error.code() == Code::EINVAL && error.to_string().contains("handlers_on"), "{error}");
    }
    client.echo(request("")).await.unwrap();
}

static LOG: Mutex<String> = Mutex::new(String::new());

struct Log;

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        LOG.lock().unwrap().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The handler returns only when the log has named it. Before that, short polls of the same method keep the thread as busy.
pub async fn a_stuck_handler_is_named_while_it_is_stuck(over: &'static Over) {
    tracing_subscriber::fmt().with_writer(|| Log).init();
    let stuck = || LOG.lock().unwrap().lines().find(|line| line.contains("is stuck")).map(str::to_owned);
    let server = server(over.listen, move |payload| {
        sleep(50 * MS);
        while payload == b"stick" && stuck().is_none() {
            sleep(10 * MS);
        }
        Ok(Vec::new())
    });
    let server = server.start().unwrap();
    let client = connect(over, Channel::builder(server.address())).await;
    let calls: Vec<_> = (0..40).map(|_| client.echo(request("")).into_future()).collect();
    for call in calls {
        call.await.unwrap();
    }
    assert_eq!(stuck(), None);
    client.echo(request("stick")).await.unwrap();
    assert!(stuck().unwrap().contains("ucrpc.example.Echo/Echo"), "{:?}", stuck());
    assert!(stuck().unwrap().contains("`blocking_method`"));
}

pub async fn handlers_have_a_large_stack(over: &'static Over) {
    fn descend(mebibytes: u8) {
        let mut frame = [mebibytes; 1 << 20];
        std::hint::black_box(&mut frame);
        if mebibytes > 1 {
            descend(mebibytes - 1);
        }
        std::hint::black_box(&frame);
    }
    let larger = Dispatcher::spawn(DispatcherConfig::default().stack_size(32 << 20)).unwrap();
    for (place, mebibytes) in [(ucrpc::raw::Place::process().unwrap(), 6), (larger.into(), 24)] {
        let server = server(over.listen, move |_| {
            descend(mebibytes);
            Ok(Vec::new())
        });
        let server = server.on(place).start().unwrap();
        connect(over, Channel::builder(server.address())).await.echo(request("")).await.unwrap();
    }
}
