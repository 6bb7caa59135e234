//! The servers and clients in Rust. `job.rs` describes how they talk to the driver.

mod caller;
mod errand;
mod feed;
mod json;
mod messages;
mod ours;
mod peer;
pub(crate) mod proto;
mod script;
mod sockets;

use std::{error::Error, future::pending, io, iter, panic, process, sync::mpsc, thread};

use measure::Usage;
use tokio::runtime::Builder;

use self::caller::{Callers, Result};
use crate::{
    job::{Client, Job, Role, Runtime, Server},
    workload::Op,
};

/// Plays the role that `json` describes.
pub(crate) fn run(json: &str) -> Result<()> {
    // tokio would survive the panic of a task, and the measurement would go on without that task.
    panic::set_hook(Box::new(|info| exit_with(&info.to_string())));
    match serde_json::from_str(json)? {
        Role::Server(job) => return serve(Box::leak(Box::new(job))),
        Role::Client(job) => return call(Box::leak(Box::new(job))),
        Role::UcrpcReadme => runtime(Runtime::MultiThread)?.block_on(ours::readme::run())?,
        Role::TonicReadme => runtime(Runtime::MultiThread)?.block_on(peer::readme::run())?,
    }
    print_cpu_time();
    Ok(())
}

/// Ends the process with `error` and its causes.
pub(crate) fn fail(error: &(dyn Error + 'static)) -> ! {
    let causes: Vec<String> = iter::successors(Some(error), |&error| error.source()).map(ToString::to_string).collect();
    exit_with(&causes.join(": "))
}

/// Ends the process with `message` on one line, because the driver reports only the last line of a child.
fn exit_with(message: &str) -> ! {
    eprintln!("{}", message.replace('\n', " "));
    process::exit(1)
}

fn serve(job: &'static Job<Server>) -> Result<()> {
    runtime(job.runtime)?.block_on(async {
        let mut addresses = Vec::new();
        for _ in 0..job.workload.servers {
            addresses.push(match job.library {
                Server::Ucrpc | Server::Concurrent | Server::Http => ours::server::start(job).await?,
                Server::Tonic => peer::server::start(job).await?,
                Server::Axum => json::start_axum().await?,
                Server::Sockets(sockets) => sockets::start(sockets).await?,
                Server::Python(_) => return Err("this server is written in Python".into()),
            });
        }
        println!("{}", serde_json::to_string(&addresses)?);
        on_each_line(print_cpu_time);
        pending().await
    })
}

fn call(job: &'static Job<Client>) -> Result<()> {
    let (asked, questions) = mpsc::channel();
    on_each_line(move || _ = asked.send(()));
    let runtime = runtime(job.runtime)?;
    let (from_main, length) = (job.workload.from_main, job.length());

    let mut callers = runtime.block_on(caller::start(from_main, connect(job)))?;
    if let Op::Wait { settle, length } = job.workload.op {
        runtime.block_on(async { tokio::time::sleep(settle).await });
        callers.push(Box::new(caller::Waiter(length)));
    } else {
        (callers, _) = runtime.block_on(caller::time(callers, length / 4, from_main))?;
    }
    println!("ready");

    questions.recv()?;
    let (_callers, timing) = runtime.block_on(caller::time(callers, length, from_main))?;
    println!("{}", serde_json::to_string(&timing)?);
    // The connections stay open, so that closing them is no part of the server's CPU time.
    runtime.block_on(pending())
}

async fn connect(job: &'static Job<Client>) -> Result<Callers> {
    match job.library {
        Client::Tcp | Client::Shm | Client::GrpcChannel => ours::client::callers(job).await,
        Client::Tonic => peer::client::callers(job).await,
        Client::Json => json::callers(job),
        Client::Sockets(sockets) => sockets::callers(job, sockets),
        Client::Python(_) => Err("this client is written in Python".into()),
    }
}

fn runtime(kind: Runtime) -> io::Result<tokio::runtime::Runtime> {
    match kind {
        Runtime::MultiThread => Builder::new_multi_thread().enable_all().build(),
        Runtime::CurrentThread => Builder::new_current_thread().enable_all().build(),
    }
}

/// Calls `answer` on a new thread for each line of the standard input, and ends the process after the last.
fn on_each_line(answer: impl Fn() + Send + 'static) {
    thread::spawn(move || {
        io::stdin().lines().map_while(io::Result::ok).for_each(|_| answer());
        process::exit(0)
    });
}

fn print_cpu_time() {
    println!("{}", Usage::own().cpu.as_secs_f64());
}
