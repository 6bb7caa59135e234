//! The `perf client` that `perf compare` starts. It reads orders from standard input as lines of JSON, and answers each with a line.

use std::io::BufRead;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use ucrpc::transport::ucx_report_so_far;

use super::{
    Wait, json,
    session::{Load, Session},
};
use crate::{Done, exit::Failure, out};

/// What `perf compare` asks for.
#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    /// The answer is a [`Description`].
    Describe,
    /// The answer is a [`Point`](super::Point). Both sides wait in this way while they measure, and sleep otherwise.
    Measure(Load, Wait),
}

/// What a client knows about its connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) transport: String,
    pub(crate) fallback_reason: Option<String>,
    /// The version of UCX, if the connection has loaded it.
    pub(crate) ucx: Option<String>,
}

/// Answers orders until standard input ends.
pub(super) async fn obey(mut session: Session) -> Done {
    let (tell, mut hear) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| tell.send(line))
    });
    while let Some(line) = hear.recv().await {
        let order =
            serde_json::from_str(&line).map_err(|error| Failure::usage(format!("{line} is not an order: {error}")))?;
        out::line(&match order {
            Order::Describe => json(&describe(&session))?,
            Order::Measure(load, wait) => {
                set_wait(&session, wait).await?;
                let point = session.measure(&load).await?;
                set_wait(&session, Wait::Event).await?;
                json(&point)?
            }
        })?;
    }
    session.close().await
}

async fn set_wait(session: &Session, wait: Wait) -> Done {
    session.dispatcher.set_wait_policy(wait.policy());
    session.stats(Some(wait)).await.map(drop)
}

fn describe(session: &Session) -> Description {
    let (transport, fallback_reason) = session.transport();
    let version = ucx_report_so_far().and_then(|report| report.library.ok()).map(|library| library.version);
    let ucx = version.map(|(major, minor, patch)| format!("{major}.{minor}.{patch}"));
    Description { transport, fallback_reason, ucx }
}
