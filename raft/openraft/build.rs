//! Generates the service that nodes call on each other, and that of the tests.

fn main() -> std::io::Result<()> {
    // The published package has no tests.
    if std::path::Path::new("tests/raft/register.proto").exists() {
        ucrpc_build::compile_protos(&["tests/raft/register.proto"], &["tests/raft"])?;
    }
    ucrpc_build::compile_protos(&["proto/raft.proto"], &["proto"])
}
