//! Builds the README's program as a user would, and runs it: outside this workspace, with `ucrpc` as its only
//! dependency, in every edition that generated code supports.
//!
//! The text of the files comes from the README. Only the path of the clone is replaced.
//!
//! - `UCRPC_OUTSIDE_PACKAGES` names the folder in which `cargo package` left all packages. The program is then built against
//!   these, and so are the other libraries and the command line tool.
//! - `UCRPC_OUTSIDE_GIT` takes the libraries and the tool from the last commit, through a `file://` URL.
//!
//! `cargo xtask test packages` sets these variables.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

const EDITIONS: [&str; 2] = ["2021", "2024"];
/// The README's clone of this repository.
const CLONE: &str = r#"path = "../ucrpc"#;

/// Where the program gets ucrpc from.
#[derive(PartialEq)]
enum Source {
    Path,
    Git,
    Packages(PathBuf),
}

impl Source {
    fn chosen() -> Self {
        match std::env::var_os("UCRPC_OUTSIDE_PACKAGES") {
            Some(folder) => Self::Packages(folder.into()),
            None if std::env::var_os("UCRPC_OUTSIDE_GIT").is_some() => Self::Git,
            None => Self::Path,
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Path => "path",
            Self::Git => "git",
            Self::Packages(_) => "packages",
        }
    }
}

/// The README's blocks of code in `language`, in their order.
fn blocks(language: &str) -> Vec<String> {
    let readme = fs::read_to_string(root().join("README.md")).expect("the README");
    let fence = format!("\n```{language}\n");
    let found = readme.split(&fence).skip(1);
    found.map(|rest| rest.split_once("\n```").expect("the end of the block").0.to_owned() + "\n").collect()
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn git_url() -> String {
    format!("file://{}", root().display())
}

/// Writes a file, unless it has this text already: a new time would make Cargo build it again.
fn write(path: &Path, text: &str) {
    if fs::read_to_string(path).is_ok_and(|old| old == text) {
        return;
    }
    fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
    fs::write(path, text).expect("a file");
}

/// Unpacks all packages below `folder`. Returns the paths of those that no other package needs, and the lines that make Cargo use the
/// others instead of a registry.
fn unpack(packages: &Path, folder: &Path) -> (Vec<String>, String) {
    let (mut tops, mut patches) = (Vec::new(), "\n[patch.crates-io]\n".to_owned());
    for entry in fs::read_dir(root().join(packages)).expect("`cargo package` has run") {
        let file = entry.expect("an entry").path();
        if file.extension().is_none_or(|end| end != "crate") {
            continue;
        }
        let stem = file.file_stem().expect("a name").to_string_lossy().into_owned();
        let (unpacked, kept) = (folder.join("packages").join(&stem), folder.join(format!("{stem}.crate")));
        if fs::read(&kept).ok() != fs::read(&file).ok() {
            let _ = fs::remove_dir_all(&unpacked);
            fs::create_dir_all(&unpacked).expect("a folder");
            // New times (-m), or Cargo takes changed files for old ones.
            let tar = Command::new("tar").arg("-xzmf").arg(&file).arg("-C").arg(folder.join("packages")).status();
            assert!(tar.expect("tar starts").success(), "{}", file.display());
            fs::copy(&file, kept).expect("a file");
        }
        for needed in ["README.md", "LICENSE-APACHE", "LICENSE-MIT"] {
            assert!(unpacked.join(needed).is_file(), "{stem} has no {needed}");
        }
        let (name, _version) = stem.rsplit_once('-').expect("a version");
        match name {
            "ucrpc-cli" | "ucrpc-http" | "ucrpc-tonic" => tops.push(format!("packages/{stem}")),
            _ => patches += &format!("{name} = {{ path = \"packages/{stem}\" }}\n"),
        }
    }
    tops.sort();
    assert_eq!(tops.len(), 3, "{tops:?}");
    (tops, patches)
}

/// Writes a package for each edition, in one workspace.
fn write_packages(source: &Source) -> PathBuf {
    // Cargo knows a package by its path, so it has the same one each time. Other copies of this repository have others.
    let name = root().display().to_string().replace('/', "-");
    let folder = std::env::temp_dir().join(format!("ucrpc-outside-{}{name}", source.name()));

    let [dependencies] = &blocks("toml")[..] else { panic!("the README shows one list of dependencies") };
    let [proto] = &blocks("protobuf")[..] else { panic!("the README shows one .proto file") };
    let [build, program] = &blocks("rust")[..] else { panic!("the README shows build.rs and a program") };
    assert_eq!(dependencies.matches(CLONE).count(), 2, "{dependencies}");
    let mut members = EDITIONS.map(|edition| format!("in-{edition}")).to_vec();
    let instead =
        |text: &str| dependencies.replace(&format!("{CLONE}/codegen\""), text).replace(&format!("{CLONE}\""), text);
    let (dependencies, patches) = match source {
        Source::Packages(packages) => {
            let (tops, patches) = unpack(packages, &folder);
            members.extend(tops);
            (instead(concat!("version = \"", env!("CARGO_PKG_VERSION"), "\"")), patches)
        }
        Source::Git => (instead(&format!("git = {:?}", git_url())), String::new()),
        Source::Path => (dependencies.replace(CLONE, &format!("path = \"{}", root().display())), String::new()),
    };
    write_names(&folder.join("names"), &dependencies);
    members.push("names".to_owned());
    write(
        &folder.join("Cargo.toml"),
        &format!("[workspace]\nresolver = \"2\"\nmembers = {members:?}\n\n[profile.dev]\ndebug = false\n{patches}"),
    );
    // Versions that are on this machine already.
    fs::copy(root().join("Cargo.lock"), folder.join("Cargo.lock")).expect("a file");
    for (edition, member) in EDITIONS.iter().zip(&members) {
        let package = folder.join(member);
        let about = format!("[package]\nname = \"{member}\"\nedition = \"{edition}\"\n\n{dependencies}");
        write(&package.join("Cargo.toml"), &about);
        write(&package.join("proto/store.proto"), proto);
        write(&package.join("build.rs"), build);
        write(&package.join("src/main.rs"), program);
        // All kinds of generated code. The README's service has only a few.
        for name in ["ucrpc.test.rs", "ucrpc.test.shared.rs"] {
            let snapshot = fs::read_to_string(root().join("codegen/tests/snapshots").join(name)).expect("a snapshot");
            write(&package.join("src").join(name), &snapshot);
        }
        let library = "#[path = \"ucrpc.test.shared.rs\"]\npub mod shared;\ninclude!(\"ucrpc.test.rs\");\n";
        write(&package.join("src/lib.rs"), library);
    }
    folder
}

/// Files that import each other, with names that Rust does not allow, and with examples in their comments.
fn write_names(package: &Path, dependencies: &str) {
    write(&package.join("Cargo.toml"), &format!("[package]\nname = \"names\"\nedition = \"2024\"\n\n{dependencies}"));
    let protos = [
        ("common.proto", "package common; message Money { int64 cents = 1; }"),
        ("none.proto", "message Colour { string name = 1; }"),
        (
            "type.proto",
            "package Shop.type; message Kind { string name = 1; } service T { rpc New(Kind) returns (Kind); }",
        ),
        (
            "shop.proto",
            "package shop.v1; import \"common.proto\"; import \"type.proto\";\n\
             // For example:\n//\n//     store get a.txt\nmessage Query { common.Money price = 1; Shop.type.Kind kind = 2; }\n\
             service Store {\n// Finds:\n//\n//     store find a.txt\nrpc Find(Query) returns (common.Money); }",
        ),
    ];
    for (name, text) in protos {
        write(&package.join("proto").join(name), &format!("syntax = \"proto3\";\n{text}\n"));
    }
    let names = protos.map(|(name, _)| format!("proto/{name}"));
    write(
        &package.join("build.rs"),
        &format!("fn main() {{ ucrpc_build::compile_protos(&{names:?}, &[\"proto\"]).unwrap() }}\n"),
    );
    write(
        &package.join("src/lib.rs"),
        "pub mod all {\n    ucrpc::include_proto!();\n}\npub mod kinds {\n    ucrpc::include_proto!(\"Shop.type\");\n}\n\
         pub mod none {\n    ucrpc::include_proto!(\"\");\n}\npub struct Served;\nimpl all::shop::r#type::t_server::T for Served {}\n\
         pub fn price(query: all::shop::v1::Query) -> Option<all::common::Money> {\n    query.price\n}\n\
         pub fn colour() -> (none::Colour, all::Colour, kinds::Kind) {\n    Default::default()\n}\n",
    );
}

/// Builds everything once, and is the folder with the programs.
static PROGRAMS: LazyLock<PathBuf> = LazyLock::new(|| {
    let source = Source::chosen();
    let folder = write_packages(&source);
    let target = root().join("target/outside").join(source.name());
    let run = |line: &str| {
        let mut cargo = Command::new(env!("CARGO"));
        // In CI, that is clippy.
        cargo.env_remove("RUSTC_WORKSPACE_WRAPPER");
        let done = cargo.args(line.split(' ')).env("CARGO_TARGET_DIR", &target).current_dir(&folder).output();
        let done = done.expect("cargo starts");
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "{said}{}", String::from_utf8_lossy(&done.stdout));
        // Cargo's advice after an installation is a warning, too.
        assert!(line.starts_with("install") || !said.contains("warning"), "{said}");
    };
    match source {
        Source::Path => {
            run("build --offline");
            // An example in a comment is no test.
            run("test --offline --doc -p names");
        }
        Source::Git => {
            run("build");
            run(&format!("install --debug --force --root installed --git {} ucrpc-cli", git_url()));
            fs::copy(folder.join("installed/bin/ucrpc"), target.join("debug/ucrpc")).expect("the tool is installed");
        }
        Source::Packages(_) => run("build --offline --features ucrpc/tower,ucrpc-http/grpc,ucrpc-http/json"),
    }
    target.join("debug")
});

/// It has no timeout, so CI can run it in the background before the other one.
#[test]
fn the_programs_build_in_each_edition() {
    for edition in EDITIONS {
        assert!(PROGRAMS.join(format!("in-{edition}")).is_file(), "{edition}");
    }
}

#[test]
fn the_programs_run_with_and_without_ucx() {
    if Source::chosen() != Source::Path {
        let mut tool = Command::new(PROGRAMS.join("ucrpc"));
        tool.args(["perf", "compare", "--rounds=1", "--size=64", "--only=unix"]).current_dir(std::env::temp_dir());
        let ran = tool.output().expect("the tool starts");
        assert!(ran.status.success() && String::from_utf8_lossy(&ran.stdout).contains("runs over unix"), "{ran:?}");
    }
    for edition in EDITIONS {
        for ucx in [None, Some("none")] {
            let mut program = Command::new(PROGRAMS.join(format!("in-{edition}")));
            match ucx {
                Some(library) => program.env("UCRPC_UCX_LIBRARY", library),
                None => program.env_remove("UCRPC_UCX_LIBRARY"),
            };
            let ran = program.output().expect("the program starts");
            let said = String::from_utf8_lossy(&ran.stdout);
            assert!(ran.status.success(), "{edition}, {ucx:?}: {}", String::from_utf8_lossy(&ran.stderr));
            let lines: Vec<_> = said.lines().collect();
            assert_eq!(lines, ["1048576 bytes over shared memory"], "{edition}, {ucx:?}");
        }
    }
}
