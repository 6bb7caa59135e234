//! Compares generated code with the files in `snapshots/`, which `generated.rs` compiles and runs.
//!
//! After an intended change, run `UPDATE_SNAPSHOTS=1 cargo test -p ucrpc-build` and review the difference.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests"))
}

fn compare(generated: &str, snapshot: &Path) {
    if std::env::var_os("UPDATE_SNAPSHOTS").is_some() {
        fs::write(snapshot, generated).unwrap();
    }
    assert_eq!(generated, fs::read_to_string(snapshot).unwrap(), "{} is out of date", snapshot.display());
}

#[test]
fn generated_code_matches_the_snapshot() {
    let out = tempfile::tempdir().unwrap();
    let protos = root().join("proto");
    ucrpc_build::configure()
        .out_dir(out.path())
        .emit_rerun_if_changed(false)
        .compile(&[protos.join("echo.proto")], &[&protos])
        .unwrap();
    for name in ["ucrpc.test.rs", "ucrpc.test.shared.rs"] {
        let generated = fs::read_to_string(out.path().join(name)).unwrap();
        compare(&generated, &root().join("snapshots").join(name));
    }
}

/// The examples in the documentation of `ucrpc-rpc` cannot name the crate `ucrpc`, so their code gets other paths.
#[test]
fn the_api_documentation_runs_the_code_that_is_generated_today() {
    let (out, protos) = (tempfile::tempdir().unwrap(), root().join("../../examples/proto"));
    for package in ["hello", "words"] {
        let builder = ucrpc_build::configure().out_dir(out.path()).emit_rerun_if_changed(false);
        builder.compile(&[protos.join(format!("{package}.proto"))], &[&protos]).unwrap();

        let generated = fs::read_to_string(out.path().join(format!("{package}.rs"))).unwrap();
        let generated =
            generated.replace("::ucrpc::__generated", "::ucrpc::generated").replace("::ucrpc::", "::ucrpc_rpc::");
        compare(&generated, &root().join(format!("../../rpc/tests/docs/{package}.rs")));
    }
}

#[test]
fn generated_code_names_no_crate_but_ucrpc() {
    let snapshot = fs::read_to_string(root().join("snapshots/ucrpc.test.rs")).unwrap();
    let crates: BTreeSet<_> = snapshot
        .match_indices("::")
        .filter(|(at, _)| !snapshot[..*at].ends_with(|c: char| c.is_alphanumeric() || "_>".contains(c)))
        .map(|(at, _)| snapshot[at + 2..].split("::").next().unwrap())
        .collect();
    assert_eq!(crates, BTreeSet::from(["core", "std", "ucrpc"]));
}

#[test]
fn client_and_server_can_be_switched_off() {
    let generate = |client, server| {
        let out = tempfile::tempdir().unwrap();
        let protos = root().join("proto");
        ucrpc_build::configure()
            .build_client(client)
            .build_server(server)
            .out_dir(out.path())
            .emit_rerun_if_changed(false)
            .compile(&[protos.join("echo.proto")], &[&protos])
            .unwrap();
        fs::read_to_string(out.path().join("ucrpc.test.rs")).unwrap()
    };
    let client = generate(true, false);
    assert!(client.contains("mod echo_service_client") && !client.contains("mod echo_service_server"));
    let server = generate(false, true);
    assert!(!server.contains("mod echo_service_client") && server.contains("mod echo_service_server"));
    let neither = generate(false, false);
    assert!(neither.contains("struct EchoRequest") && !neither.contains("trait EchoService"));
}

#[test]
fn an_invalid_proto_file_is_reported_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("bad.proto");
    fs::write(&file, "syntax = \"proto3\";\nmessage A {\n  NoSuchType x = 1;\n}\n").unwrap();
    let error = ucrpc_build::configure()
        .out_dir(dir.path())
        .emit_rerun_if_changed(false)
        .compile(&[&file], &[dir.path()])
        .unwrap_err()
        .to_string();
    assert!(error.contains("NoSuchType") && error.contains("bad.proto:3"), "{error}");

    let missing = ucrpc_build::compile_protos(&[dir.path().join("none.proto")], &[dir.path()]);
    assert!(missing.unwrap_err().to_string().contains("none.proto"));
}
