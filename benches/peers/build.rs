//! Generates the code of ucrpc, tonic, volo and capnp, without their compilers.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    ucrpc_build::compile_protos(&["../instructions/program.proto"], &["../instructions"])?;

    let files = protox::compile(["proto/peers.proto"], ["proto"])?;
    let mut config = tonic_prost_build::Config::new();
    // Payloads are not copied out of the frame. ucrpc's side does the same.
    config.bytes(["."]);
    tonic_prost_build::configure().compile_fds_with_config(files, config)?;

    ucrpc_build::compile_protos(&["proto/store.proto"], &["proto"])?;
    ucrpc_build::compile_protos(&["proto/transfer.proto"], &["proto"])?;
    ucrpc_build::compile_protos(&["proto/traffic.proto"], &["proto"])?;
    // tonic's service for real traffic uses the messages that were just generated. Its file has the same name as theirs.
    let folder = std::path::Path::new(&std::env::var("OUT_DIR")?).join("tonic");
    std::fs::create_dir_all(&folder)?;
    tonic_prost_build::configure()
        .out_dir(folder)
        .extern_path(".ucrpc.traffic.Job", "crate::work::Job")
        .extern_path(".ucrpc.traffic.Done", "crate::work::Done")
        .compile_fds(protox::compile(["proto/traffic.proto"], ["proto"])?)?;

    #[cfg(feature = "echo-only")]
    generate_volo_and_capnp()?;
    Ok(())
}

#[cfg(feature = "echo-only")]
fn generate_volo_and_capnp() -> Result<(), Box<dyn std::error::Error>> {
    volo_build::Builder::thrift().add_service("proto/peers.thrift").write()?;

    let out = std::env::var("OUT_DIR")?;
    let schema = std::fs::File::open("proto/peers.capnp.bin")?;
    capnpc::codegen::CodeGenerationCommand::new()
        .output_directory(out)
        .default_parent_module(vec!["echo_capnp".to_owned()])
        .run(schema)?;
    Ok(())
}
