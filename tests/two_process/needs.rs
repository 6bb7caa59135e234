//! Cases that need more than one installed UCX. They are ignored, and their names begin with what they need.

use std::{path::PathBuf, process::Command};

use libtest_mimic::Trial;

use crate::Outcome;

/// The versions of UCX that `xtask/scripts/wheels.sh` fetches, oldest first. They are built without assertions.
pub(crate) const WHEELS: [&str; 3] = ["1.16", "1.19", "1.22"];

/// Lets `ip netns` work in a user namespace, where `/run` and `/etc` are not writable, and then runs its arguments.
const AS_ROOT: &str = r#"set -e
mount -t tmpfs tmpfs /run
mkdir /run/etc
touch /run/etc/hosts /run/etc/resolv.conf
echo multi on >/run/etc/host.conf
for file in /etc/ld.so.cache /etc/nsswitch.conf; do test ! -e $file || cp $file /run/etc; done
mount --bind /run/etc /etc
PATH=$PATH:/usr/sbin:/sbin exec "$@""#;

fn ignored(name: String, run: impl FnOnce() -> Outcome + Send + 'static) -> Trial {
    Trial::test(name, run).with_ignored_flag(true)
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// A case that makes network namespaces with `ip`. For a user other than root, it runs in a user namespace.
pub(crate) fn netns(name: &str, run: impl FnOnce() -> Outcome + Send + 'static) -> Trial {
    let name = format!("netns/{name}");
    ignored(name.clone(), move || if is_root() { run() } else { in_user_namespace(&name) })
}

fn in_user_namespace(name: &str) -> Outcome {
    let mut command = Command::new("unshare");
    command.args(["-Urnm", "sh", "-c", AS_ROOT, "sh"]).arg(std::env::current_exe()?);
    let output = command.args(["--ignored", "--exact", name]).output().map_err(|error| format!("unshare: {error}"))?;
    let (said, complained) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    match (output.status.success(), said.contains("running 1 test")) {
        (true, true) => Ok(()),
        (false, true) => Err(format!("{said}{complained}").into()),
        (_, false) => Err(format!("this test needs root, or user namespaces (unshare -Urnm): {complained}").into()),
    }
}

/// A case that runs processes as other users.
pub(crate) fn root(name: &str, run: fn() -> Outcome) -> Trial {
    ignored(format!("root/{name}"), move || if is_root() { run() } else { Err("this test needs root".into()) })
}

/// A case that uses [`wheel`].
pub(crate) fn versions(name: &str, run: impl FnOnce() -> Outcome + Send + 'static) -> Trial {
    ignored(format!("versions/{name}"), run)
}

/// The variable that makes a peer use one of the [`WHEELS`].
pub(crate) fn wheel(version: &str) -> (&'static str, &'static str) {
    let cache = || {
        let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
        let cache = std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
        cache.join("ucrpc/ucx")
    };
    let folder = std::env::var_os("UCRPC_UCX_WHEELS").map_or_else(cache, PathBuf::from);
    let library = folder.join(version).join("libucx/lib/libucp.so.0");
    assert!(library.exists(), "{} is missing: run xtask/scripts/wheels.sh", library.display());
    ("UCRPC_UCX_LIBRARY", library.to_str().expect("utf-8").to_owned().leak())
}

/// A case in which a peer dies or stops while it uses UCX's tcp lanes. A UCX with assertions, such as Debian's, may then
/// abort the survivor (`ucx-sys/bindings.md`). So the case runs on the newest wheel, and in a long run on each of them. `run`
/// gets the version.
pub(crate) fn without_assertions(name: &str, run: impl Fn(&str) -> Outcome + Clone + Send + 'static) -> Vec<Trial> {
    let trial = |&version: &&'static str| {
        let run = run.clone();
        versions(&format!("{name}-{version}"), move || run(version))
    };
    testkit::scale::scaled(&WHEELS[WHEELS.len() - 1..], &WHEELS).iter().map(trial).collect()
}
