//! Checks that a connection to a `perf server` carries small calls, full packets and large transfers unchanged, in both directions.

use std::fmt;

use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use ucrpc::Channel;

use super::service::{Payload, PerfClient};
use crate::units::size_name;

/// Sizes on both sides of the usual MTUs of RDMA and Ethernet, with room for headers. The last one fills any packet.
pub(crate) const PACKET_SIZES: [usize; 6] = [64, 800, 1200, 1600, 2400, 9216];
/// Calls that are in flight together. A card counts a lost packet as such only if another one follows it.
const BURST: usize = 32;
const BURST_SIZE: usize = 4096;
/// After how many bytes a payload repeats. It is a prime, so that a misplaced page or packet shows.
const PERIOD: usize = 4093;

/// The first check that has failed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Defect {
    WrongBytes { size: usize },
    CallFailed { size: usize, error: String },
}

impl Defect {
    /// If the defect looks like that of an MTU, returns the largest size that has arrived and the one that has not.
    pub(crate) fn mtu_between(&self) -> Option<(usize, usize)> {
        let Self::CallFailed { size, .. } = self else { return None };
        let sizes = PACKET_SIZES.windows(2).find(|sizes| sizes[1] == *size)?;
        Some((sizes[0], sizes[1]))
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongBytes { size } => write!(f, "a payload of {} came back with other bytes", size_name(*size)),
            Self::CallFailed { size, error } => write!(f, "a call with {} failed: {error}", size_name(*size)),
        }
    }
}

/// Runs all checks, from the smallest size to `large`. The channel must have a timeout.
pub(crate) async fn check(channel: &Channel, large: usize) -> Result<(), Defect> {
    let client = PerfClient::new(channel.clone());
    for size in PACKET_SIZES {
        echo(&client, size).await?;
    }

    try_join_all((0..BURST).map(|_| echo(&client, BURST_SIZE))).await?;

    // The second buffer is likely to get the address of the first, which reveals a stale registration.
    echo(&client, large).await?;
    echo(&client, large).await
}

/// Sends new content from a new buffer, and compares what comes back.
async fn echo(client: &PerfClient, size: usize) -> Result<(), Defect> {
    let mut pattern = vec![0; PERIOD.min(size)];
    fastrand::fill(&mut pattern);
    let sent = Bytes::from(pattern.repeat(size.div_ceil(PERIOD))).slice(..size);

    match client.echo(Payload::default()).attachment(sent.clone()).await {
        Ok(response) if *response.attachment() == sent => Ok(()),
        Ok(_) => Err(Defect::WrongBytes { size }),
        Err(status) => Err(Defect::CallFailed { size, error: status.to_string() }),
    }
}
