//! Writes the cargo configuration that replaces tonic with ucrpc-tonic in a whole dependency tree, and prints its path.
//!
//! A `[patch]` must have tonic's name and version, and cannot depend on the package that it replaces. So this writes three packages
//! below the program's target directory:
//!
//! | folder | package | contents |
//! |---|---|---|
//! | `upstream` | `ucrpc-tonic-upstream` | a copy of the tonic that the program has locked |
//! | `tunnel` | `ucrpc-tonic-tunnel` | ucrpc-tonic's sources in this clone, with its features and dependencies, on top of that copy |
//! | `tonic` | `tonic` | a re-export of the tunnel, which thus keeps its library's name and its log target |
//!
//! The configuration also names [a lock file](resolve), so that builds with and without it never undo each other's versions.

#![forbid(unsafe_code)]

mod cargo;
mod error;
mod files;
mod lock;
mod manifest;
mod resolve;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use cargo::{Dependency, Package};
use error::Result;
use lock::UPSTREAM;
use manifest::Manifest;
use resolve::Resolution;

const USAGE: &str = "\
Replaces tonic 0.14 with ucrpc-tonic in a program and in all its libraries. Run it in the program's folder, without arguments:

    swap=$(cargo run --quiet --manifest-path ../ucrpc/tonic/patch/Cargo.toml)
    cargo build --locked --config \"$swap\"

It updates the crates in Cargo.lock that are too old for ucrpc, and writes all else below the target directory.
Run it again after the program's Cargo.lock or the clone of ucrpc has changed.";

const TUNNEL: &str = "ucrpc-tonic-tunnel";

fn main() -> ExitCode {
    if let Some(argument) = std::env::args_os().nth(1) {
        eprintln!("{USAGE}");
        return if argument == "--help" || argument == "-h" { ExitCode::SUCCESS } else { ExitCode::from(2) };
    }

    match run() {
        Ok(config) => {
            println!("{}", config.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Writes the packages and the configuration. Returns the path of the configuration.
fn run() -> Result<PathBuf> {
    let program = cargo::workspace(None)?;
    let lock_path = program.workspace_root.join("Cargo.lock");
    let ours = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("Cargo.toml");
    let ours = cargo::workspace(Some(&ours))?.take("ucrpc-tonic")?;

    // Programs may share a target directory.
    let out = program.target_directory.join("ucrpc-tonic");
    let id = BuildHasherDefault::<DefaultHasher>::new().hash_one(&program.workspace_root);
    let resolution = Resolution::new(out.join(format!("{id:016x}")), &lock_path, &ours)?;
    let upstream = resolution.fetch_tonic()?;

    // Each version has a folder, so that no file of another one is left in the copy.
    let folder = out.join(&upstream.version);
    write_upstream(&upstream, &folder.join("upstream"))?;
    let features = features(&ours, &upstream);
    write_tunnel(&ours, &features, &folder.join("tunnel"))?;
    write_patch(&upstream, &features, &folder.join("tonic"))?;
    resolution.finish(&folder.join("tonic"))
}

/// Returns ucrpc-tonic's features, and passes on those that a newer tonic has added.
fn features(ours: &Package, upstream: &Package) -> BTreeMap<String, Vec<String>> {
    let mut features = ours.features.clone();
    for name in upstream.features.keys() {
        features.entry(name.clone()).or_insert_with(|| vec![format!("tonic/{name}")]);
    }
    features
}

fn write_upstream(upstream: &Package, folder: &Path) -> Result<()> {
    let library = upstream.library()?;
    let source = upstream.manifest_path.parent().ok_or("tonic's manifest has no folder")?;
    let root = library.src_path.strip_prefix(source).map_err(|_| "tonic's library lies outside its package")?;

    for file in files::below(source)?.iter().filter(|file| *file != Path::new("Cargo.toml")) {
        let mut contents = files::read_bytes(&source.join(file))?;
        if file == root {
            // cargo hides the warnings of a registry's packages, but not those of a folder's.
            contents.splice(..0, *b"#![allow(warnings)] ");
        }
        files::write(&folder.join(file), contents)?;
    }

    let manifest = Manifest { name: UPSTREAM, source: root, ..Manifest::of(upstream)? };
    files::write(&folder.join("Cargo.toml"), manifest.text()?)
}

fn write_tunnel(ours: &Package, features: &BTreeMap<String, Vec<String>>, folder: &Path) -> Result<()> {
    let mut manifest = Manifest { name: TUNNEL, features, ..Manifest::of(ours)? };
    for tonic in manifest.dependencies.iter_mut().filter(|dependency| dependency.name == "tonic") {
        *tonic = Dependency::on_folder("tonic", UPSTREAM, "../upstream");
    }
    files::write(&folder.join("Cargo.toml"), manifest.text()?)
}

fn write_patch(upstream: &Package, features: &BTreeMap<String, Vec<String>>, folder: &Path) -> Result<()> {
    let manifest = Manifest {
        source: Path::new("lib.rs"),
        features: &features.keys().map(|name| (name.clone(), vec![format!("tunnel/{name}")])).collect(),
        dependencies: vec![Dependency::on_folder("tunnel", TUNNEL, "../tunnel")],
        ..Manifest::of(upstream)?
    };
    files::write(&folder.join("Cargo.toml"), manifest.text()?)?;
    files::write(&folder.join("lib.rs"), "//! tonic, with ucrpc's tunnel.\n\npub use ::tunnel::*;\n")
}
