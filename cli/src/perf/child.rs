//! The `perf client` that `perf compare` starts. It reads orders from standard input as lines of JSON, and answers each with a line.

use std::io::BufRead;

use tokio::sync::mpsc;
use ucrpc::transport::ucx_report_so_far;

use super::session::Session;
use crate::{
    Done,
    exit::Failure,
    measurement::{Description, Order, Wait, host, json},
    out,
};

/// How many facts about its host a server may put into a report.
const MAX_FACTS: usize = 200;
/// How many characters the name or the value of such a fact may have.
const MAX_FACT_LENGTH: usize = 2000;

/// Answers orders until standard input ends.
pub(super) async fn obey(mut session: Session) -> Done {
    // The parent ends a client that does not answer.
    session.pause_timeout = Some(super::wire::PAUSE_TIMEOUT);
    let (tell, mut hear) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| tell.send(line))
    });
    while let Some(line) = hear.recv().await {
        let order =
            serde_json::from_str(&line).map_err(|error| Failure::usage(format!("{line} is not an order: {error}")))?;
        out::line(&match order {
            Order::Describe => json(&describe(&session).await)?,
            Order::StartPerftest => json(&session.start_perftest().await)?,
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

async fn describe(session: &Session) -> Description {
    let (transport, fallback_reason) = session.transport();
    let ucx = ucx_report_so_far().and_then(|report| report.library.ok()).map(|library| host::version(&library));
    let host = session.host().await.map_err(|status| status.message().to_owned());
    let server_has_perftest = host.as_ref().is_ok_and(|host| host.has_perftest);
    let clip = |text: &str| text.chars().take(MAX_FACT_LENGTH).collect();
    let server =
        host.map(|host| host.facts.iter().take(MAX_FACTS).map(|it| (clip(&it.name), clip(&it.value))).collect());
    Description {
        client: host::current_facts(&transport),
        transport,
        fallback_reason,
        ucx,
        server,
        server_has_perftest,
    }
}
