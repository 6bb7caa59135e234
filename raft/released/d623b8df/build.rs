//! Generates the service of this program with today's generator.

fn main() -> std::io::Result<()> {
    ucrpc_build::compile_protos(&["tests/shelf.proto"], &["tests"])
}
