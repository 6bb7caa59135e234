//! Reads lock files. Asking cargo would download every package that they name.

use crate::error::Result;

/// The name of the copy of tonic.
pub(crate) const UPSTREAM: &str = "ucrpc-tonic-upstream";

/// The packages of a lock file.
pub(crate) struct Lock(Vec<Locked>);

pub(crate) struct Locked {
    pub(crate) name: String,
    pub(crate) version: String,
    /// `None` for a package in a folder.
    source: Option<String>,
    /// Each is a name. A version follows if the file has several packages of that name, and a source if that is still ambiguous.
    dependencies: Vec<String>,
}

impl Locked {
    /// The package as cargo's command line names it.
    pub(crate) fn spec(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }

    pub(crate) fn depends_on(&self, name: &str) -> bool {
        self.dependencies.iter().any(|dependency| dependency.split(' ').next() == Some(name))
    }

    /// The version up to its first number that is not 0, such as `0.14`. A program has one version of each series from a source.
    fn series(&self) -> &str {
        let zeros = self.version.len() - self.version.trim_start_matches(['0', '.']).len();
        self.version[zeros..].find('.').map_or(&self.version, |len| &self.version[..zeros + len])
    }
}

impl Lock {
    /// cargo writes each package as a table, with one key or one dependency on a line.
    pub(crate) fn parse(text: &str) -> Self {
        let package = |table: &str| {
            let lines = table.lines().map(str::trim).take_while(|line| !line.starts_with('['));
            let value = |key| {
                let value = |line: &str| Some(line.strip_prefix(key)?.strip_prefix(" = \"")?.strip_suffix('"')?.into());
                lines.clone().find_map(value)
            };
            let dependencies = lines.clone().filter_map(|line| Some(line.strip_prefix('"')?.split('"').next()?.into()));
            let name = value("name")?;
            let version = value("version")?;
            let source = value("source");
            Some(Locked { name, version, source, dependencies: dependencies.collect() })
        };
        Self(text.split("[[package]]").skip(1).filter_map(package).collect())
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &Locked> {
        self.0.iter().filter(move |package| package.name == name)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.named(name).next().is_some()
    }

    /// Returns the release of tonic 0.14, which a patch can replace.
    pub(crate) fn tonic(&self) -> Result<&Locked> {
        let supported = || self.named("tonic").filter(|tonic| tonic.series() == "0.14");
        let is_release = |tonic: &&Locked| tonic.source.as_ref().is_some_and(|source| !source.starts_with("git+"));
        supported().find(is_release).ok_or_else(|| match (supported().next(), self.named("tonic").next()) {
            (Some(tonic), _) => {
                let source = tonic.source.as_deref().unwrap_or("a folder");
                format!("the program takes tonic from {source}: use a release instead")
            }
            (None, Some(tonic)) => format!("the program has tonic {}: move it to tonic 0.14 first", tonic.version),
            (None, None) => "Cargo.lock has no tonic: run this in the folder of a program that uses it".into(),
        })
    }

    /// Lists each package for which `new` has another version of its series, together with that version.
    pub(crate) fn replaced_in<'a>(&'a self, new: &'a Self) -> impl Iterator<Item = (&'a Locked, &'a str)> {
        self.0.iter().filter(|old| old.source.is_some()).filter_map(|old| {
            let is_successor = |new: &&Locked| new.series() == old.series() && new.source == old.source;
            let successor = new.named(&old.name).find(is_successor)?;
            (successor.version != old.version).then_some((old, successor.version.as_str()))
        })
    }

    /// Lists each package that depends on another tonic than the patch of this `version`, together with that tonic.
    pub(crate) fn users_of_other_tonics<'a>(&'a self, version: &'a str) -> impl Iterator<Item = (&'a Locked, &'a str)> {
        self.0.iter().flat_map(move |user| {
            let tonics = user.dependencies.iter().filter_map(|dependency| dependency.strip_prefix("tonic "));
            tonics.filter(move |tonic| *tonic != version).map(move |tonic| (user, tonic))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGISTRY: &str = "registry+file:///index";

    /// Each package has a name, a version, a source and one dependency. The file has Windows' line ends.
    fn lock(packages: &[[&str; 4]]) -> Lock {
        let mut lock = String::from("version = 4\n");
        for [name, version, source, dependency] in packages {
            let source = if source.is_empty() { String::new() } else { format!("source = \"{source}\"\n") };
            lock += &format!("\n[[package]]\nname = \"{name}\"\nversion = \"{version}\"\n{source}");
            lock += &format!("dependencies = [\n \"{dependency}\",\n]\n");
        }
        lock += "\n[[patch.unused]]\nname = \"other\"\nversion = \"1.0.0\"\nsource = \"git+file:///other\"\n";
        Lock::parse(&lock.replace('\n', "\r\n"))
    }

    fn releases(packages: &str) -> Lock {
        let packages = packages.split(' ').filter_map(|package| package.split_once('@'));
        lock(&packages.map(|(name, version)| [name, version, REGISTRY, "a"]).collect::<Vec<_>>())
    }

    #[test]
    fn the_supported_tonic_is_found_among_others() {
        assert_eq!(releases("tonic@0.12.3 tonic@0.14.2 tonic-prost@0.14.5").tonic().unwrap().version, "0.14.2");
    }

    #[test]
    fn a_program_that_cannot_be_swapped_learns_why() {
        let why = |lock: Lock, words: &str| assert!(lock.tonic().is_err_and(|why| why.contains(words)), "{words}");
        why(releases("tonic-prost@0.14.5"), "has no tonic");
        why(releases("tonic@0.12.3"), "has tonic 0.12.3");
        why(lock(&[["tonic", "0.14.2", "git+file:///fork", "a"]]), "from git+file:///fork");
        why(lock(&[["tonic", "0.14.2", "", "a"]]), "from a folder");
    }

    #[test]
    fn only_a_version_of_the_same_series_replaces_a_package() {
        let old = releases("a@1.2.0 b@0.1.5 b@0.10.0 c@0.0.3 d@1.0.0 e@2.0.0 f@10.0.0");
        let new = releases("a@1.3.0 b@0.1.5 b@0.10.1 c@0.0.4 d@2.0.0 f@1.0.0");
        let replaced: Vec<_> = old.replaced_in(&new).map(|(old, new)| format!("{} {new}", old.spec())).collect();
        assert_eq!(replaced, ["a@1.2.0 1.3.0", "b@0.10.0 0.10.1"]);
    }

    #[test]
    fn every_user_of_an_older_or_a_forked_tonic_is_named() {
        let lock = lock(&[
            ["app", "1.0.0", "", "tonic 0.13.1"],
            ["forked", "1.0.0", "", "tonic 0.14.11 (git+file:///fork)"],
            ["swapped", "1.0.0", REGISTRY, "tonic 0.14.11"],
            ["other", "1.0.0", REGISTRY, "tonic-prost 0.13.1"],
        ]);
        let users: Vec<_> = lock.users_of_other_tonics("0.14.11").map(|(user, _)| &user.name).collect();
        assert_eq!(users, ["app", "forked"]);
    }
}
