//! Generates the tool's services.

fn main() -> std::io::Result<()> {
    ucrpc_build::compile_protos(&["proto/perf.proto", "proto/echo.proto", "proto/fabric.proto"], &["proto"])
}
