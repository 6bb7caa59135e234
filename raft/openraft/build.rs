//! Generates the service that nodes call on each other.

fn main() -> std::io::Result<()> {
    ucrpc_build::compile_protos(&["proto/raft.proto"], &["proto"])
}
