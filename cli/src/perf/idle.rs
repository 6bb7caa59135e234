//! The memory of idle connections, on both sides.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use serde::Serialize;
use ucrpc::{Channel, Dispatcher};

use super::{
    session::{Session, connect},
    tasks::all,
};
use crate::{
    Done,
    exit::{Exit, Failure},
    measurement::json,
    out::{self, Progress},
    process, units,
};

/// How many connections are opened at the same time.
const OPENING: usize = 32;
/// Opened before the first look at the memory, so that one-time allocations are not counted.
const FIRST: u32 = 8;

/// The result.
#[derive(Serialize)]
struct Idle {
    idle: u32,
    transport: String,
    fallback_reason: Option<String>,
    /// How long it took to open them.
    connect_s: f64,
    /// How long they were held.
    held_s: f64,
    /// How many were still open after that.
    open: u64,
    /// Resident memory of both processes, bytes.
    rss_before: u64,
    rss_after: u64,
    server_rss_before: u64,
    server_rss_after: u64,
    /// KiB per connection, without the kernel's buffers. This side also has a channel for each connection.
    rss_per_conn_kib: f64,
    server_rss_per_conn_kib: f64,
    errors: u64,
}

/// Opens `count` connections, holds them, and reports.
pub(super) async fn run(session: &Session, count: u32, hold: Duration, is_json: bool) -> Done {
    let dispatcher = &session.dispatcher;
    let files = process::raise_files();
    if files < u64::from(count) * 2 + 64 {
        let text = format!("{count} connections need more than the {files} files that this process may open");
        return Err(Failure::usage(text).hint("raise ulimit -n, here and for the server"));
    }
    let first = open(session, FIRST).await?;
    settle(dispatcher).await;
    let before = (process::resident(), session.stats(None).await?);
    let start = Instant::now();
    let channels = open(session, count).await?;
    let connect_s = start.elapsed().as_secs_f64();
    settle(dispatcher).await;
    dispatcher.sleep_until(Instant::now() + hold).await;
    let after = (process::resident(), session.stats(None).await?);
    let per_conn = |before: u64, after: u64| (after as f64 - before as f64) / 1024.0 / f64::from(count);
    let open = channels.iter().filter(|channel| !channel.transports().is_empty()).count() as u64;
    let (transport, fallback_reason) = session.transport();
    let idle = Idle {
        idle: count,
        transport,
        fallback_reason,
        connect_s,
        held_s: hold.as_secs_f64(),
        open,
        rss_before: before.0,
        rss_after: after.0,
        server_rss_before: before.1.rss_bytes,
        server_rss_after: after.1.rss_bytes,
        rss_per_conn_kib: per_conn(before.0, after.0),
        server_rss_per_conn_kib: per_conn(before.1.rss_bytes, after.1.rss_bytes),
        errors: u64::from(count) - open,
    };
    drop(first);
    if is_json {
        out::line(&json(&idle)?)?;
    } else {
        let (mine, theirs) = (units::number(idle.rss_per_conn_kib), units::number(idle.server_rss_per_conn_kib));
        out::line(&format!("{count} idle connections over {}, opened in {:.2} s", idle.transport, connect_s))?;
        out::line(&format!("memory per connection: {mine} KiB here, {theirs} KiB on the server"))?;
    }
    if idle.errors > 0 {
        return Err(Failure::new(Exit::Bad, format!("{} of {count} connections were closed", idle.errors)));
    }
    Ok(())
}

/// Gives both sides time to finish opening connections before their memory is counted.
async fn settle(dispatcher: &Dispatcher) {
    dispatcher.sleep_until(Instant::now() + Duration::from_millis(300)).await;
}

async fn open(session: &Session, count: u32) -> Result<Vec<Channel>, Failure> {
    let progress = Rc::new(Progress::steps(count.into(), "connections"));
    let permits = Rc::new(tokio::sync::Semaphore::new(OPENING));
    let open = |number| {
        let (progress, permits, timeout) = (progress.clone(), permits.clone(), session.timeout);
        let (dispatcher, address, tls) = (session.dispatcher.clone(), session.address.clone(), session.tls.clone());
        async move {
            let _permit = permits.acquire().await;
            let channel = connect(&dispatcher, &address, timeout, None, tls).await;
            progress.step("connections".to_owned());
            channel.map_err(|failure| failure.while_doing(format!("connection {number} of {count}")))
        }
    };
    all((1..=count).map(open)).await
}
