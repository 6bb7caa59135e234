//! The released commits, which `xtask/scripts/released.sh` builds as peers.

/// One commit on each line, the oldest first.
const COMMITS: &str = include_str!("../../released/commits");

/// All releases, or only the oldest and the newest if `UCRPC_RELEASED_SHORT` is set.
pub fn chosen() -> impl Iterator<Item = &'static str> {
    let mut commits: Vec<_> = COMMITS.lines().collect();
    if std::env::var_os("UCRPC_RELEASED_SHORT").is_some() {
        commits.drain(1..commits.len() - 1);
    }
    commits.into_iter()
}

/// Returns true if `commit` is the release `first` or a later one.
pub fn is_at_least(commit: &str, first: &str) -> bool {
    let position = |commit| COMMITS.lines().position(|line| line == commit).expect("a released commit");
    position(commit) >= position(first)
}
