//! `salvage`: gets a volume's data out of the directory of one stopped node.

use std::path::Path;

use anyhow::{Context, Result, bail};

use super::text::say;
use crate::store::salvage::Salvaged;

/// Writes a raw image to the new file `to`. It fails after that if the replica has lost the end of its log, or has a damaged block.
pub fn salvage(directory: &Path, volume: &str, to: &Path) -> Result<()> {
    let Salvaged { entries, loss } =
        crate::store::salvage::salvage(directory, volume, to).with_context(|| format!("cannot salvage {volume}"))?;
    say(format!("{} has the image of {volume}, with {entries} entries of the log applied", to.display()));
    if let Some(loss) = loss {
        bail!("the image may lack answered writes: {loss}");
    }
    say("if this node was down or behind, it lacks the writes of that time");
    Ok(())
}
