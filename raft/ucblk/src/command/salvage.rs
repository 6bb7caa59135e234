//! `salvage`: gets a volume's data out of the directory of one stopped node.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ucrpc::Code;

use super::recency;
use super::text::say;
use crate::cluster::Cluster;
use crate::store::salvage::Salvaged;
use crate::types::LogId;

/// How long the command waits for the nodes that still run. It does not need them.
const SURVEY_TIME: Duration = Duration::from_secs(5);

/// A reason to distrust an image, which the operator may accept.
#[derive(Debug, Clone, Copy, PartialEq, clap::ValueEnum)]
pub enum Doubt {
    /// The node did not stop in order, so the image may mix older and newer blocks.
    Mixed,
    /// A running node has a more recent log, or refuses to tell.
    Stale,
}

/// Writes a raw image to the new file `to`. It fails after that if the replica has lost the end of its log or has a damaged block, and
/// for each [`Doubt`] that is not `accepted`.
pub async fn salvage(cluster: &Cluster, directory: &Path, volume: &str, to: &Path, accepted: &[Doubt]) -> Result<()> {
    let Salvaged { id, entries, last, is_uncertain, loss } =
        crate::store::salvage::salvage(directory, volume, to).with_context(|| format!("cannot salvage {volume}"))?;
    say(format!("{} has the image of {volume}, with {entries} entries of the log applied", to.display()));
    say(last.map_or("its log is empty".to_owned(), |last| format!("its log ends at {}", recency::show(last))));
    if is_uncertain {
        say(
            "warning: this replica did not stop in order, so the image may mix older and newer blocks in a way that the volume never \
             had; run fsck on it before you use it",
        );
    }

    let staleness = running_with_more(cluster, id, last).await;
    match &staleness {
        Some(advice) => say(advice),
        None => say(
            "if this node was down or behind, it lacks the writes of that time; if another node's directory is left, salvage that \
             too, and keep the image with the higher term, then leader, then entry, even if its log was torn",
        ),
    }
    if let Some(loss) = loss {
        bail!("the image may lack answered writes: {loss}");
    }
    ensure!(
        staleness.is_none() || accepted.contains(&Doubt::Stale),
        "the image may lack answered writes that a running node has; to take it anyway, add --accept stale"
    );
    ensure!(
        !is_uncertain || accepted.contains(&Doubt::Mixed),
        "the image is written, but needs fsck; a script that runs fsck next can add --accept mixed"
    );
    Ok(())
}

/// Names the running nodes whose log of a volume is more recent than one that ends at `own`, or a node that refuses to tell.
async fn running_with_more(cluster: &Cluster, id: u64, own: Option<LogId>) -> Option<String> {
    let survey = tokio::time::timeout(SURVEY_TIME, cluster.survey()).await.ok()?;
    let found = survey.find(&format!("{id:016x}")).ok();
    let Some((last, addresses)) = found.as_ref().and_then(recency::most_recent).filter(|(last, _)| Some(*last) > own)
    else {
        let (address, _) =
            survey.0.iter().find(|(_, info)| info.as_ref().is_err_and(|status| status.code() == Code::ERPCAUTH))?;
        return Some(format!("{address} refuses this client, and may have a more recent log; check --token-file"));
    };
    Some(format!(
        "a more recent log is on {} ({}), so this image may lack answered writes; salvage the volume there",
        addresses.join(" and "),
        recency::show(last)
    ))
}
