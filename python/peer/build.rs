//! Generates the service that the tests share with this program.

fn main() -> std::io::Result<()> {
    ucrpc_build::configure().compile(&["../tests/probe.proto"], &["../tests"])
}
