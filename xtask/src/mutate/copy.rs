//! The copy of the sources in which faults are planted, so that an interrupted run leaves none in the working tree.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, ErrorKind},
    os::unix::fs::symlink,
    path::Path,
};

use crate::{shell::command, workspace::root};

const FOLDER: &str = "target/mutant";

/// The folders with downloads, which the copy shares.
const DOWNLOADS: [&str; 3] = ["target/tools", "target/ucx", "target/verbs"];

/// The working tree with one changed file.
pub(super) struct SourceCopy(());

impl SourceCopy {
    /// Brings the copy up to date. Unchanged files keep their times, so that cargo builds only what differs from the last run.
    pub(super) fn with(changed: &str, content: &str) -> io::Result<Self> {
        let (root, copy) = (root(), root().join(FOLDER));
        fs::create_dir_all(copy.join("target"))?;
        for folder in DOWNLOADS.iter().filter(|folder| !copy.join(folder).is_symlink()) {
            fs::create_dir_all(root.join(folder))?;
            symlink(root.join(folder), copy.join(folder))?;
        }

        let files = source_files()?;
        let list = copy.join("target/files");
        for gone in fs::read_to_string(&list).unwrap_or_default().lines().filter(|file| !files.contains(*file)) {
            fs::remove_file(copy.join(gone))
                .or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) })?;
        }
        fs::write(list, Vec::from_iter(files.iter().map(String::as_str)).join("\n"))?;

        for file in &files {
            let (original, path) = (root.join(file), copy.join(file));
            let bytes = if file == changed { content.into() } else { fs::read(&original)? };
            write_if_different(&path, &bytes)?;
            fs::set_permissions(path, original.metadata()?.permissions())?;
        }
        Ok(Self(()))
    }

    /// Makes a line of `sh` run in the copy. Its builds take other people's crates from the working tree's folder `target`.
    pub(super) fn line(&self, target: &str, line: &str) -> String {
        format!(
            "unset CARGO_TARGET_DIR; export CARGO_INCREMENTAL=1 CARGO_BUILD_BUILD_DIR=\"$PWD/{target}\" \
             RUSTC_WORKSPACE_WRAPPER=\"$PWD/xtask/scripts/rustc-mutant.sh\"; cd {FOLDER} || exit; {line}"
        )
    }
}

/// The files of the working tree that git does not ignore.
fn source_files() -> io::Result<BTreeSet<String>> {
    let mut git = command("git");
    let output =
        git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(root()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
    }

    let listed = String::from_utf8_lossy(&output.stdout);
    Ok(listed.split('\0').filter(|file| root().join(file).is_file()).map(str::to_owned).collect())
}

fn write_if_different(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    fs::write(path, bytes)
}
