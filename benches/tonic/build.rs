//! Generates the service for tonic, and for ucrpc with the same messages.

use std::{env, error::Error, fs, path::Path};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let (protos, includes) = (["proto/load.proto"], ["proto"]);
    tonic_prost_build::configure().bytes(".").compile_fds(ucrpc_build::read_protos(&protos, &includes)?)?;

    let folder = Path::new(&env::var("OUT_DIR")?).join("rewritten");
    fs::create_dir_all(&folder)?;
    ucrpc_build::configure()
        .out_dir(folder)
        .extern_path(".load.Data", "crate::proto::Data")
        .extern_path(".load.Batches", "crate::proto::Batches")
        .compile(&protos, &includes)?;
    Ok(())
}
