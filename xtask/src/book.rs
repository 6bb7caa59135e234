//! `cargo xtask book`: builds the manual with mdBook, and checks the links of the result.
//!
//! `docs/SUMMARY.md` lists the pages. To add one, add its line there.

mod check;
mod links;
mod sources;

use std::{fs, io, path::Path, process::ExitCode};

use crate::{
    install::install,
    need::MDBOOK,
    run::{self, Mode},
    workspace::root,
};

/// It gets mdBook's configuration, the copies of the pages in `src`, and the result in `html`.
const FOLDER: &str = "target/book";

pub(crate) fn run() -> Result<ExitCode, String> {
    install(&[MDBOOK]);
    if !MDBOOK.is_met() {
        return Err(format!("missing: {}", MDBOOK.remedy()));
    }
    let folder = root().join(FOLDER);
    prepare(&folder).map_err(|error| format!("cannot prepare {FOLDER}: {error}"))?;
    run::lines(&[&format!("mdbook build {FOLDER}")], Mode::Foreground).map_err(|_| "mdBook has failed")?;

    let html = folder.join("html");
    let broken = check::broken_links(&html).map_err(|error| format!("cannot read the book: {error}"))?;
    if !broken.is_empty() {
        return Err(format!("these links lead nowhere:\n  {}", broken.join("\n  ")));
    }
    println!("open file://{}", html.join("index.html").display());
    Ok(ExitCode::SUCCESS)
}

fn prepare(folder: &Path) -> io::Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    sources::copy(&root(), &folder.join("src"))?;
    fs::write(folder.join("book.toml"), include_str!("book/book.toml"))?;
    fs::write(folder.join("wide.css"), include_str!("book/wide.css"))
}
