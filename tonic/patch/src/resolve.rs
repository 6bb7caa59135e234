//! Chooses the versions of the swapped build.
//!
//! cargo only warns about a patch that does not fit its lock file, and then builds without it. So this updates what is too old in the
//! program's lock file, and gives the swapped build a copy of its own, which no other build rewrites.

use std::path::{Path, PathBuf};

use crate::cargo::{self, Package};
use crate::error::Result;
use crate::files;
use crate::lock::{Lock, UPSTREAM};
use crate::manifest::quoted;

pub(crate) struct Resolution {
    /// Has the files of this one program.
    folder: PathBuf,
    /// The text of the program's lock file.
    lock: String,
    /// The version of its tonic.
    version: String,
}

impl Resolution {
    /// Updates the crates in the program's lock file at `path` that are too old for `ours`, which is ucrpc-tonic, and lists them.
    pub(crate) fn new(folder: PathBuf, path: &Path, ours: &Package) -> Result<Self> {
        // The manifests may be newer than the lock file.
        cargo::run(&["update", "--workspace"], None)?;
        let mut lock = files::read(path)?;
        let before = Lock::parse(&lock);
        if before.has(&ours.name) {
            let fix = "change that dependency back to tonic, or do without the patch";
            return Err(format!("the program already depends on {}: {fix}", ours.name));
        }

        let outdated = too_old(&folder, &lock, ours)?;
        if !outdated.is_empty() {
            let specs = outdated.iter().map(|(spec, _)| spec.as_str());
            cargo::run(&["update"].into_iter().chain(specs).collect::<Vec<_>>(), None)?;

            // A crate stays behind if others hold it back. cargo then updates those too, or names the requirement that forbids it.
            for (spec, version) in too_old(&folder, &files::read(path)?, ours)? {
                let refusal =
                    |_| format!("ucrpc needs a newer version than {spec}: relax the requirement that cargo has named");
                cargo::run(&["update", &spec, "--precise", &version], None).map_err(refusal)?;
            }

            lock = files::read(path)?;
            for (old, new) in before.replaced_in(&Lock::parse(&lock)) {
                eprintln!("note: updated {} from {} to {new} in Cargo.lock", old.name, old.version);
            }
        }

        let version = Lock::parse(&lock).tonic()?.version.clone();
        Ok(Self { folder, lock, version })
    }

    /// Finds tonic's sources, with a package that depends on nothing else. cargo takes them from wherever the program's
    /// configuration says, and the program's lock file keeps it from looking for newer dependencies.
    pub(crate) fn fetch_tonic(&self) -> Result<Package> {
        let dependency = format!("tonic = {{ version = \"={}\", default-features = false }}", self.version);
        let (manifest, setting) = write_package(&self.folder.join("fetch"), &dependency, &self.lock)?;
        cargo::with_dependencies(&manifest, &setting)?.take("tonic")
    }

    /// Locks the program with the patch in the folder `patch`, and names the crates that it does not reach. Returns the path of the
    /// configuration.
    pub(crate) fn finish(self, patch: &Path) -> Result<PathBuf> {
        let config = self.folder.join("config.toml");
        let lock = self.folder.join("Cargo.lock");
        files::write(&config, format!("{}\npatch.crates-io.tonic.path = {}\n", lock_setting(&lock)?, quoted(patch)?))?;
        files::write(&lock, &self.lock)?;

        let path = config.to_str().ok_or("the path of the target directory is not UTF-8")?;
        cargo::run(&["update", "--workspace", "--config", path], None)?;
        let swapped = Lock::parse(&files::read(&lock)?);
        if !swapped.has(UPSTREAM) {
            // A build with the configuration of an earlier run must fail too.
            files::remove(&config)?;
            return Err(
                "cargo passes over the patch, because a crate that ucrpc needs is too old: run `cargo update`".into()
            );
        }

        for (user, tonic) in swapped.users_of_other_tonics(&self.version) {
            eprintln!("warning: {} keeps tonic {tonic}, which cannot be swapped: its calls stay on gRPC", user.name);
        }
        Ok(config)
    }
}

/// Lists the crates in a `lock` file that cargo would update for a package which depends on `ours`, each with its new version.
fn too_old(folder: &Path, lock: &str, ours: &Package) -> Result<Vec<(String, String)>> {
    let locked = Lock::parse(lock);
    let features: &[&str] = if locked.tonic()?.depends_on("tokio-rustls") { &["_tls-any"] } else { &[] };
    let source = quoted(&ours.manifest_path.parent())?;
    let dependency = format!("{} = {{ path = {source}, features = {} }}", ours.name, quoted(features)?);

    let (manifest, setting) = write_package(&folder.join("trial"), &dependency, lock)?;
    cargo::run(&["update", "--workspace", "--config", &setting], Some(&manifest))?;
    let trial = Lock::parse(&files::read(&manifest.with_file_name("Cargo.lock"))?);
    Ok(locked.replaced_in(&trial).map(|(old, new)| (old.spec(), new.to_owned())).collect())
}

/// The line of cargo's configuration that makes it use the lock file at `path`.
fn lock_setting(path: &Path) -> Result<String> {
    Ok(format!("resolver.lockfile-path = {}", quoted(path)?))
}

/// Writes an empty package with one `dependency` and a `lock` file. Returns its manifest, and the setting for that lock file.
fn write_package(folder: &Path, dependency: &str, lock: &str) -> Result<(PathBuf, String)> {
    let manifest = folder.join("Cargo.toml");
    let lock_path = folder.join("Cargo.lock");
    let package = "[package]\nname = \"ucrpc-tonic-trial\"\nedition = \"2024\"\n\n[workspace]\n";
    files::write(&manifest, format!("{package}\n[dependencies]\n{dependency}\n"))?;
    files::write(&folder.join("src/lib.rs"), "")?;
    files::write(&lock_path, lock)?;
    Ok((manifest, lock_setting(&lock_path)?))
}
