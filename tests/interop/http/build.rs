//! Generates the services for ucrpc and for tonic. Both use the same messages.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    ucrpc_build::configure().descriptors(true).compile(&["proto/mirror.proto", "proto/example.proto"], &["proto"])?;
    ucrpc_build::configure().descriptors(true).compile(&["ledger.proto", "proto/meter.binpb"], &["proto"])?;
    let out = std::env::var("OUT_DIR")? + "/tonic";
    std::fs::create_dir_all(&out)?;
    let files = ucrpc_build::read_protos(&["proto/mirror.proto"], &["proto"])?;
    tonic_prost_build::configure().out_dir(out).extern_path(".interop", "crate::api").compile_fds(files)?;
    Ok(())
}
