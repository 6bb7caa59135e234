//! Runs cargo in the program's folder, so that the program's configuration applies, and reads its `metadata`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::error::Result;

/// What `cargo metadata` prints.
#[derive(Deserialize)]
pub(crate) struct Metadata {
    packages: Vec<Package>,
    pub(crate) workspace_root: PathBuf,
    pub(crate) target_directory: PathBuf,
}

impl Metadata {
    pub(crate) fn take(self, name: &str) -> Result<Package> {
        let package = self.packages.into_iter().find(|package| package.name == name);
        package.ok_or_else(|| format!("cargo does not list the package {name}"))
    }
}

/// A manifest, with what it inherits from its workspace filled in.
#[derive(Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) edition: String,
    pub(crate) license: Option<String>,
    pub(crate) rust_version: Option<String>,
    pub(crate) manifest_path: PathBuf,
    pub(crate) features: BTreeMap<String, Vec<String>>,
    pub(crate) dependencies: Vec<Dependency>,
    targets: Vec<Target>,
}

impl Package {
    pub(crate) fn library(&self) -> Result<&Target> {
        let library = self.targets.iter().find(|target| target.kind.iter().any(|kind| kind == "lib"));
        library.ok_or_else(|| format!("the package {} has no library", self.name))
    }
}

#[derive(Deserialize)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) src_path: PathBuf,
    kind: Vec<String>,
}

#[derive(Clone, Default, Deserialize)]
pub(crate) struct Dependency {
    /// The package's name.
    pub(crate) name: String,
    /// Its name in the manifest, if that differs.
    pub(crate) rename: Option<String>,
    pub(crate) req: String,
    pub(crate) path: Option<PathBuf>,
    /// `dev`, `build`, or `None` for an ordinary dependency.
    pub(crate) kind: Option<String>,
    /// The platforms to which it applies, such as `cfg(unix)`.
    pub(crate) target: Option<String>,
    pub(crate) optional: bool,
    pub(crate) uses_default_features: bool,
    pub(crate) features: Vec<String>,
}

impl Dependency {
    /// Depends on the `package` in `folder` under the name `alias`, without its default features.
    pub(crate) fn on_folder(alias: &str, package: &str, folder: &str) -> Self {
        Self { name: package.into(), rename: Some(alias.into()), path: Some(folder.into()), ..Self::default() }
    }
}

/// Describes the workspace of `manifest`, or that of the current folder. This leaves its lock file alone.
pub(crate) fn workspace(manifest: Option<&Path>) -> Result<Metadata> {
    parse(&run(&["metadata", "--format-version=1", "--no-deps"], manifest)?)
}

/// Describes the package of `manifest` and its dependencies, which cargo downloads if it has not yet. `setting` is a line of its configuration.
pub(crate) fn with_dependencies(manifest: &Path, setting: &str) -> Result<Metadata> {
    parse(&run(&["metadata", "--format-version=1", "--config", setting], Some(manifest))?)
}

fn parse(json: &[u8]) -> Result<Metadata> {
    serde_json::from_slice(json).map_err(|error| format!("cannot read the output of `cargo metadata`: {error}"))
}

/// Runs a command of cargo, and returns its output. cargo prints its own errors.
pub(crate) fn run(arguments: &[&str], manifest: Option<&Path>) -> Result<Vec<u8>> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(arguments).arg("--quiet").stderr(Stdio::inherit());
    if let Some(manifest) = manifest {
        cargo.arg("--manifest-path").arg(manifest);
    }

    let output = cargo.output().map_err(|error| format!("cannot run cargo: {error}"))?;
    if output.status.success() { Ok(output.stdout) } else { Err(format!("`cargo {}` has failed", arguments[0])) }
}
