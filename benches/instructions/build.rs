//! Generates the service that is called.

fn main() -> std::io::Result<()> {
    ucrpc_build::compile_protos(&["program.proto"], &["."])
}
