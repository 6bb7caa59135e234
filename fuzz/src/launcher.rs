//! The variables from which `ucrpc fabric` learns its rank and the first host.

// The tool has no library that could be a dependency.
#[path = "../../cli/src/fabric/launcher.rs"]
mod tool;

/// Takes lines of `NAME=VALUE`. A job has several ranks, and its first host is one name and no list.
pub fn variables(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let variable =
        |name: &str| text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix('=')?.to_owned()));

    let Some(job) = tool::Job::detect(variable) else { return };
    assert!(job.size.is_none_or(|size| size > 1));
    assert!(job.first.is_none_or(|host| host.len() < text.len() && !host.contains([',', ']'])));
}
