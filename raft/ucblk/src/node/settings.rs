//! A node's options.

use std::path::PathBuf;

use openraft::{Config, SnapshotPolicy};
use ucrpc::Address;

/// The options of `ucblk serve`.
#[derive(Debug, clap::Args)]
pub struct ServeOptions {
    /// The node's directory. An empty or missing one becomes a new node.
    #[arg(long)]
    pub dir: PathBuf,
    /// Where clients and other nodes connect, such as auto://0.0.0.0:7401. A node needs --token-file or TLS.
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Address,
    /// A file with the token that all nodes share. Clients must not have it.
    #[arg(long, env = "UCBLK_NODE_TOKEN_FILE", value_name = "FILE")]
    pub node_token_file: PathBuf,
    /// The rest.
    #[command(flatten)]
    pub settings: Settings,
}

/// The options that all nodes of a cluster should share.
#[derive(Debug, Clone, clap::Args)]
pub struct Settings {
    /// The cluster's name, which keeps clusters apart. A directory keeps the one that it was first started with.
    #[arg(long, default_value = "ucblk", value_name = "NAME", value_parser = parse_name)]
    pub cluster: String,
    /// The least election timeout in milliseconds. Writes pause for three to five times as long after a leader's death.
    /// Keep it above the time of a sync.
    #[arg(long, default_value_t = 150, value_name = "MS", value_parser = clap::value_parser!(u64).range(30..=60_000))]
    pub election_timeout: u64,
    /// A volume's image is synced after this much log. The log takes up to about twice that.
    #[arg(long, default_value = "256M", value_name = "SIZE", value_parser = at_least_1m)]
    pub checkpoint: u64,
    /// The bytes per second at which a node copies images to other nodes.
    #[arg(long, default_value = "200M", value_name = "SIZE", value_parser = at_least_1m)]
    pub transfer_rate: u64,
}

impl Settings {
    /// The same settings as arguments of `ucblk serve`.
    pub(crate) fn arguments(&self) -> [String; 4] {
        [
            format!("--cluster={}", self.cluster),
            format!("--election-timeout={}", self.election_timeout),
            format!("--checkpoint={}", self.checkpoint),
            format!("--transfer-rate={}", self.transfer_rate),
        ]
    }

    /// The log is purged in whole files.
    pub(super) fn log_file_bytes(&self) -> usize {
        (self.checkpoint / 8).min(32 << 20) as usize
    }

    /// A replica may need a longer `election_timeout` than the configured one. Its heartbeats stay as frequent as the others expect.
    pub(super) fn raft(&self, election_timeout: u64) -> Config {
        Config {
            cluster_name: self.cluster.clone(),
            election_timeout_min: election_timeout,
            election_timeout_max: 2 * election_timeout,
            heartbeat_interval: self.election_timeout / 3,
            // A node that returns then disturbs no leader.
            enable_pre_vote: Some(true),
            // A leader that restarts would otherwise campaign at once, without a pre-vote, and depose its successor.
            enable_leader_restore: Some(false),
            // `retention` counts bytes, where openraft would count entries.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            backoff: Some("20ms ...200ms".to_owned()),
            ..Config::default()
        }
    }
}

/// Reads a number of bytes, such as `4096`, `512M`, `1.5G`, `10Gi` or `10GiB`. All units are powers of 1024.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let size = parse_size::Config::new().with_binary().parse_size(text);
    size.map_err(|error| format!("{error}; write a number, perhaps with K, M, G or T, which are powers of 1024"))
}

fn at_least_1m(text: &str) -> Result<u64, String> {
    parse_size(text).and_then(|size| if size >= 1 << 20 { Ok(size) } else { Err("the least is 1M".to_owned()) })
}

/// Checks the name of a volume or a cluster.
pub fn parse_name(text: &str) -> Result<String, String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_plain && text.len() <= 64 && text.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        return Ok(text.to_owned());
    }
    Err("a name has 1 to 64 ASCII letters, digits, '-', '_' and '.', and begins with a letter or a digit".to_owned())
}

#[cfg(test)]
mod tests {
    use super::parse_size;

    #[test]
    fn all_units_are_powers_of_1024() {
        for (text, bytes) in
            [("4096", 4096), ("1.5G", 3 << 29), ("10Gi", 10 << 30), ("10gib", 10 << 30), ("2TB", 2 << 40)]
        {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "G", "1,5G", "-1", "1Gé", "16777216T"] {
            assert!(parse_size(text).unwrap_err().contains("write a number"), "{text}");
        }
    }
}
