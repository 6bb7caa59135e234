//! `cargo xtask api`: lists the public API of each library, so that every change of it shows in a diff.

use std::{
    fs,
    path::Path,
    process::{Command, ExitCode, Stdio},
};

use crate::{run::NOT_CHECKED, workspace::root};

/// Where the lists are.
const LISTS: &str = "tests/api";

/// A workspace with libraries.
struct Workspace {
    folder: &'static str,
    /// Makes the command that describes them in the folder's `target/api/doc`.
    rustdoc: fn() -> Result<Command, String>,
    /// Each library, its package, and its folder.
    libraries: &'static [(&'static str, &'static str, &'static str)],
}

const MAIN: Workspace = Workspace { folder: ".", rustdoc: main_rustdoc, libraries: LIBRARIES };

const RAFT: Workspace = Workspace {
    folder: "raft",
    rustdoc: || Ok(raft_rustdoc()),
    libraries: &[("ucrpc_openraft", "ucrpc-openraft", "raft/openraft")],
};

const LIBRARIES: &[(&str, &str, &str)] = &[
    ("ucrpc", "ucrpc", "."),
    ("ucrpc_build", "ucrpc-build", "codegen"),
    ("ucrpc_http", "ucrpc-http", "http"),
    ("ucrpc_names", "ucrpc-names", "names"),
    ("ucrpc_net", "ucrpc-net", "net"),
    ("ucrpc_proto", "ucrpc-proto", "transport/proto"),
    ("ucrpc_rpc", "ucrpc-rpc", "rpc"),
    ("ucrpc_tonic", "ucrpc-tonic", "tonic"),
    ("ucrpc_transport", "ucrpc-transport", "transport"),
    ("ucx_sys", "ucrpc-ucx-sys", "sys"),
];

/// The only features that the lists leave out. They need UCX's headers or further crates, and add no item.
const LEFT_OUT: [&str; 7] = [
    "ucrpc-tonic/deflate",
    "ucrpc-tonic/tls-aws-lc",
    "ucrpc-tonic/tls-native-roots",
    "ucrpc-tonic/tls-webpki-roots",
    "ucrpc-tonic/zstd",
    "ucrpc-ucx-sys/bindgen",
    "ucrpc-ucx-sys/link",
];

/// Arguments of `cargo xtask api`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Changes nothing, and fails if a list is out of date
    #[arg(long)]
    check: bool,
    /// Lists ucrpc-openraft, which has a workspace of its own, instead of the other libraries
    #[arg(long)]
    raft: bool,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    let workspace = if args.raft { &RAFT } else { &MAIN };
    let docs = describe(workspace)?;
    let mut outdated = Vec::new();
    for (library, ..) in workspace.libraries {
        let json = docs.join(format!("{library}.json"));
        if let Some(other) = other_format(&json)? {
            return Ok(not_checked(&other));
        }
        let (list, now) = (format!("{LISTS}/{library}.txt"), list(&json)?);
        let path = root().join(&list);
        let before = fs::read_to_string(&path).unwrap_or_default();
        if before == now {
            continue;
        }
        difference(&list, &before, &now);
        outdated.push(list);
        if !args.check {
            let written = fs::create_dir_all(root().join(LISTS)).and_then(|()| fs::write(&path, now));
            written.map_err(|e| format!("{}: {e}", path.display()))?;
        }
    }
    if outdated.is_empty() {
        println!("api: the lists in {LISTS} are up to date");
    } else if args.check {
        return Err(format!(
            "the public API is not as {} says. A line with - is a break for users, unless the program in tests/released \
             that uses it still builds. If the change is intended, run `cargo xtask api{}` and commit the lists",
            outdated.join(" and "),
            if args.raft { " --raft" } else { "" }
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Lets rustdoc describe the libraries. Returns the folder with the descriptions.
fn describe(workspace: &Workspace) -> Result<std::path::PathBuf, String> {
    let status = (workspace.rustdoc)()?.current_dir(root()).stdin(Stdio::null()).status();
    match status.map_err(|e| format!("cannot start rustdoc: {e}"))?.success() {
        true => Ok(root().join(workspace.folder).join("target/api/doc")),
        false => Err("rustdoc failed".to_owned()),
    }
}

fn main_rustdoc() -> Result<Command, String> {
    let mut command = crate::shell::command("cargo");
    command.args(["test", "--quiet", "--workspace", "--doc"]);
    for (_, package, folder) in LIBRARIES {
        let path = root().join(folder).join("Cargo.toml");
        let manifest = fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        let features = features(&manifest).map(|feature| format!("{package}/{feature}"));
        for feature in features.filter(|feature| !LEFT_OUT.contains(&feature.as_str())) {
            command.args(["--features", &feature]);
        }
    }
    // Only rustdoc gets the unstable options. Otherwise cargo would build everything again.
    command.env("RUSTDOC", root().join("xtask/scripts/rustdoc-instead-of-tests.sh"));
    command.env("RUSTDOCFLAGS", "-D warnings --out-dir target/api/doc").env_remove("CARGO_TARGET_DIR");
    Ok(command)
}

fn raft_rustdoc() -> Command {
    let mut command = crate::shell::command("sh");
    command.args(["xtask/scripts/raft.sh", "describe"]);
    command
}

/// The features that a manifest declares.
fn features(manifest: &str) -> impl Iterator<Item = &str> {
    let table = manifest.lines().skip_while(|line| *line != "[features]").skip(1);
    let entries = table.take_while(|line| !line.starts_with('[')).filter(|line| !line.starts_with('#'));
    entries.filter_map(|line| Some(line.split_once(" = ")?.0))
}

/// The version of a description's format, if it is not the one that `public-api` reads. Each release of Rust may have
/// another.
fn other_format(json: &Path) -> Result<Option<String>, String> {
    let text = fs::read_to_string(json).map_err(|e| format!("{}: {e}", json.display()))?;
    let (_, version) = text.rsplit_once("\"format_version\":").ok_or("rustdoc names no format")?;
    let version = version.trim_end_matches('}').trim();
    Ok((version != rustdoc_types::FORMAT_VERSION.to_string()).then(|| version.to_owned()))
}

fn not_checked(other: &str) -> ExitCode {
    println!(
        "api: this compiler describes libraries in format {other}, and the crate `public-api` of this tree reads format {}: \
         the lists were NOT CHECKED. Run `cargo +1.95 xtask api`",
        rustdoc_types::FORMAT_VERSION
    );
    ExitCode::from(NOT_CHECKED)
}

/// The public items, one a line.
fn list(json: &Path) -> Result<String, String> {
    let api = public_api::Builder::from_rustdoc_json(json).omit_blanket_impls(true).build();
    let api = api.map_err(|e| format!("{}: {e}", json.display()))?;

    let mut list = String::new();
    let mut is_private_impl = false;
    for line in api.items().map(|item| with_public_paths(item.to_string())) {
        // A method's line does not name its trait, but follows the line that does.
        if !line.starts_with("pub fn") {
            is_private_impl = line.starts_with("impl ucrpc_proto::__private");
        }
        if is_told(&line) && !is_private_impl {
            list.extend([&line, "\n"]);
        }
    }
    Ok(list)
}

/// Restores the public paths of the error types, which `public-api` lists under `__private`. Their extension traits stay private.
fn with_public_paths(line: String) -> String {
    if line.contains("Ext") { line } else { line.replace("ucrpc_proto::__private::error::", "ucrpc_proto::") }
}

/// Whether a line tells something new. Methods of these traits follow from the line with the trait, and the names of UCX
/// from its headers, with which the step `bindgen` compares them. The modules `__private` are no API.
fn is_told(line: &str) -> bool {
    const TRAITS: [&str; 5] = ["Freeze", "RefUnwindSafe", "StructuralPartialEq", "UnsafeUnpin", "UnwindSafe"];
    const METHODS: [&str; 8] = ["clone", "cmp", "default", "eq", "fmt", "hash<__H", "partial_cmp", "source"];
    let has = |before: &str, names: &[&str], after: char| {
        names.iter().any(|name| {
            line.split_once(&format!("{before}{name}")).is_some_and(|(_, rest)| rest.starts_with([after, ':']))
        })
    };
    let is_trait = line.starts_with("impl") && has("::", &TRAITS, ' ');
    let is_method = line.starts_with("pub fn") && has("::", &METHODS, '(');
    let is_of_ucx = ["ucx_sys::uc", "ucx_sys::UC"].iter().any(|name| line.contains(name));
    !(is_trait || is_method || is_of_ucx || line.contains("::__private"))
}

/// Prints the lines that only one of the two has.
fn difference(list: &str, before: &str, now: &str) {
    println!("{list}:");
    for (sign, these, those) in [('-', before, now), ('+', now, before)] {
        let those: std::collections::BTreeSet<&str> = those.lines().collect();
        these.lines().filter(|line| !those.contains(line)).for_each(|line| println!("  {sign} {line}"));
    }
}
