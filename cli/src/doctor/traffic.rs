//! Sends checked payloads to `--peer`, if that is a `ucrpc perf server`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use ucrpc::{Address, Dispatcher, Status, Tls};

use super::finding::Finding;
use crate::{
    peer,
    perf::{
        PerfClient, StatsRequest,
        verify::{self, Defect},
    },
};

const TIMEOUT: Duration = Duration::from_secs(5);
const LARGE_SIZE: usize = 1 << 20;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Traffic {
    /// The peer has no service that returns payloads.
    Unsupported,
    Passed {
        transport: String,
    },
    Failed(Defect),
}

impl Traffic {
    pub(crate) async fn check(dispatcher: &Dispatcher, address: &Address, tls: Option<Tls>) -> Self {
        Self::try_check(dispatcher, address, tls).await.unwrap_or(Self::Unsupported)
    }

    async fn try_check(dispatcher: &Dispatcher, address: &Address, tls: Option<Tls>) -> Result<Self, Status> {
        let Some(host_port) = address.host_port() else { return Ok(Self::Unsupported) };
        let connect =
            |address: &Address| peer::channel(address, None, tls.clone()).on(dispatcher).timeout(TIMEOUT).connect();

        // After a handshake, a listener for plain frames would hand this call to its application.
        let plain = connect(&Address::Tcp(host_port.clone())).await?;
        PerfClient::new(plain).stats(StatsRequest::default()).await?;

        let channel = connect(address).await?;
        // The first connection is over TCP.
        channel.connected().await?;
        Ok(match verify::check(&channel, LARGE_SIZE).await {
            Ok(()) => Self::Passed { transport: crate::perf::describe(&[channel]).0 },
            Err(defect) => Self::Failed(defect),
        })
    }

    pub(crate) fn finding(&self, peer: &str) -> Finding {
        const ID: &str = "peer-traffic";
        match self {
            Self::Unsupported => Finding::info(ID, format!("only the handshake with {peer} was checked"))
                .effect("a path that loses or changes data may go unnoticed")
                .fix("check against ucrpc perf server --listen auto://0.0.0.0:7471 on that host, or run ucrpc fabric"),
            Self::Passed { transport } => Finding::ok(
                ID,
                format!("small calls, full packets and large transfers come back unchanged over {transport}"),
            ),
            Self::Failed(defect) => {
                let fix = match defect.mtu_between() {
                    Some((arrives, _)) => {
                        format!("calls with {arrives} bytes arrive, so check the MTU of both hosts and the switches")
                    }
                    None => "run ucrpc fabric on three or more hosts, which names the faulty host and port".to_owned(),
                };
                Finding::error(ID, format!("the connection to {peer} opens, but {defect}"))
                    .effect("the same happens to programs")
                    .fix(fix)
            }
        }
    }
}
