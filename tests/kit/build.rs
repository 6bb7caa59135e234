//! Generates the service that most suites call, so that it is compiled once.

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "rpc")]
    ucrpc_build::compile_protos(&["../../examples/proto/echo.proto"], &["../../examples/proto"])?;
    Ok(())
}
