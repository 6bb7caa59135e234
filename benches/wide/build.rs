//! Generates the services for ucrpc, and for tonic with the same message types.

use std::{env, error::Error, fs, path::Path};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let includes = ["proto"];
    ucrpc_build::configure().descriptors(true).compile(&["proto/wide.proto", "proto/store.proto"], &includes)?;

    let folder = Path::new(&env::var("OUT_DIR")?).join("tonic");
    fs::create_dir_all(&folder)?;
    tonic_prost_build::configure()
        .out_dir(folder)
        .bytes(".")
        .extern_path(".wide", "crate::child::proto::wide")
        .compile_fds(ucrpc_build::read_protos(&["proto/wide.proto", "proto/kv.proto"], &includes)?)?;
    Ok(())
}
