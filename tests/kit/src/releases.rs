//! The released commits, which `xtask/scripts/released.sh` builds as peers.

/// One commit on each line, the oldest first.
const COMMITS: &str = include_str!("../../released/commits");

/// The releases that `UCRPC_RELEASES` names, or else all. CI sets it to what `xtask/scripts/releases.sh` prints.
pub fn chosen() -> impl Iterator<Item = &'static str> {
    let named = std::env::var("UCRPC_RELEASES").unwrap_or_default();
    COMMITS.lines().filter(move |commit| named.is_empty() || named.split_whitespace().any(|name| name == *commit))
}

/// Returns true if `commit` is the release `first` or a later one.
pub fn is_at_least(commit: &str, first: &str) -> bool {
    let position = |commit| COMMITS.lines().position(|line| line == commit).expect("a released commit");
    position(commit) >= position(first)
}
