//! The lists of hosts that `ucrpc fabric` reads.

// The tool has no library that could be a dependency.
#[path = "../../cli/src/fabric/hostfile.rs"]
mod tool;

/// Takes a file, one of its lines, or the text after `list://`. Each entry has a port, and their number is bounded.
pub fn line(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let lines = tool::lines(&text).unwrap_or_default();
    for line in tool::items(&text).take(4).chain(lines.into_iter().take(4)).chain([&*text]) {
        let entries = tool::entries(line, 7472).unwrap_or_default();
        assert!(entries.len() <= tool::MAX_ENTRIES && entries.iter().all(|entry| entry.contains(':')));
        assert!(entries.iter().filter_map(|entry| tool::doubtful_value(entry)).all(|value| line.contains(value)));
    }
}
