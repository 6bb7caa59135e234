//! Records the commit that is built, to print it next to every figure.

use std::{fs, process::Command};

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let commit = packaged().or_else(checked_out).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo:rustc-env=UCRPC_COMMIT={commit}");
}

/// The commit that this package was made from. Cargo writes it into each package, and git into an archive.
fn packaged() -> Option<String> {
    [".cargo_vcs_info.json", "commit"].iter().find_map(|file| {
        let text = fs::read_to_string(file).ok()?;
        println!("cargo:rerun-if-changed={file}");
        let is_hash = |word: &&str| word.len() == 40 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        Some(text.split(|c: char| !c.is_ascii_alphanumeric()).find(is_hash)?[..12].to_owned())
    })
}

/// The commit of the repository that this folder is in.
fn checked_out() -> Option<String> {
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    // Under any other path, it is another project's repository, with a copy of this package.
    git(&["rev-parse", "--show-prefix"]).filter(|prefix| prefix == "benches/measure/")?;
    // The log of HEAD grows with every commit and checkout.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo:rerun-if-changed={log}");
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}
