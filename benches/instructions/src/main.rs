//! Counts the instructions of a small call, client and server together, with valgrind. They are the same on a busy machine.
//!
//! Fails if a case takes more than [`TOLERANCE`] above its number in [`CASES`]. Lower the number when a change saves
//! instructions, and say in the commit why one has to grow.

use std::{
    cell::Cell,
    env,
    process::{Command, ExitCode},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use ucrpc::{
    CallContext, Channel, DispatcherConfig, LocalDispatcher, Server, Status, WaitPolicy,
    transport::{Dispatcher, spawn_local},
};

mod proto {
    #![allow(missing_docs, unreachable_pub, reason = "generated")]
    ucrpc::include_proto!("ucrpc.example");
}
use proto::{
    EchoRequest, EchoResponse,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};

/// The transport, how many calls are in flight, and the instructions of each.
const CASES: [(&str, usize, u64); 4] = [("tcp", 64, 4_430), ("tcp", 1, 6_320), ("shm", 64, 4_570), ("shm", 1, 6_120)];

/// How much a case may grow, per cent. Small changes of the compiler and of libc stay below it.
const TOLERANCE: u64 = 3;

/// Two runs of so many calls. What the start costs cancels out.
const CALLS: [usize; 2] = [1000, 5000];

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    if let [transport, in_flight, calls] = &args[..] {
        let number = |text: &String| text.parse().expect("a number");
        run(transport, number(in_flight), number(calls));
        return ExitCode::SUCCESS;
    }
    let mut grown = 0;
    println!("instructions of a call of 64 bytes, client and server together\n");
    for (transport, in_flight, known) in CASES {
        let [few, many] = CALLS.map(|calls| count(transport, in_flight, calls));
        let each = (many - few) / (CALLS[1] - CALLS[0]) as u64;
        let is_more = each * 100 > known * (100 + TOLERANCE);
        grown += u32::from(is_more);
        let verdict = match is_more {
            true => "  GROWN",
            false if each * 100 < known * (100 - TOLERANCE) => "  less: lower the number in benches/instructions",
            false => "",
        };
        println!("{transport}, {in_flight:>2} in flight: {each:>6} of {known}{verdict}");
    }
    if grown > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Runs this program under valgrind, and returns how many instructions it took.
fn count(transport: &str, in_flight: usize, calls: usize) -> u64 {
    let this = env::current_exe().expect("this program's path");
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(this)
        .args([transport, &in_flight.to_string(), &calls.to_string()])
        .output()
        .unwrap_or_else(|error| panic!("valgrind does not run: {error}; apt-get install valgrind"));
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{log}");
    let collected = log.lines().find_map(|line| line.split_once("Collected : ")).map(|(_, number)| number.trim());
    collected.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("valgrind has counted nothing:\n{log}"))
}

struct Service;

impl Echo for Service {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse { payload: request.payload })
    }
}

/// Makes `calls` calls. Client and server run on this thread.
fn run(transport: &str, in_flight: usize, calls: usize) {
    let address = match transport {
        "shm" => format!("shm://{}/ucrpc-count-{}.sock", env::temp_dir().display(), std::process::id()),
        _ => format!("{transport}://127.0.0.1:0"),
    };
    let dispatcher =
        LocalDispatcher::new(DispatcherConfig::default().wait(WaitPolicy::Busy).ucx(false)).expect("a dispatcher");
    let on = dispatcher.handle();
    dispatcher.block_on(async {
        let server = Server::builder().service(EchoServer::new(Service)).on(&on).listen(&address).start();
        let server = server.expect("a server");
        let channel = Channel::builder(server.address()).on(&on).timeout(Duration::from_secs(60)).connect().await;
        let client = EchoClient::new(channel.expect("a channel"));
        let payload = Bytes::from(vec![7; 64]);
        call(&client, &payload).await;
        if in_flight == 1 {
            for _ in 0..calls {
                call(&client, &payload).await;
            }
        } else {
            call_together(&on, &client, &payload, in_flight, calls).await;
        }
    });
}

async fn call_together(on: &Dispatcher, client: &EchoClient, payload: &Bytes, in_flight: usize, calls: usize) {
    let (left, running) = (Rc::new(Cell::new(calls)), Rc::new(Cell::new(in_flight)));
    for _ in 0..in_flight {
        let (client, payload, left, running) = (client.clone(), payload.clone(), left.clone(), running.clone());
        let caller = async move {
            while left.get() > 0 {
                left.set(left.get() - 1);
                call(&client, &payload).await;
            }
            running.set(running.get() - 1);
        };
        spawn_local(caller).expect("a dispatcher runs here");
    }
    while running.get() > 0 {
        on.sleep_until(std::time::Instant::now() + Duration::from_millis(1)).await;
    }
}

async fn call(client: &EchoClient, payload: &Bytes) {
    let request = EchoRequest { payload: payload.clone(), ..EchoRequest::default() };
    assert_eq!(client.echo(request).await.expect("a response").payload.len(), payload.len());
}
