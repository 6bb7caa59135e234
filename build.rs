//! Generates the services that the tests, examples and benches of this package use.

fn main() -> std::io::Result<()> {
    let path = |name| format!("examples/proto/{name}.proto");
    ucrpc_build::compile_protos(&["blockstore", "echo", "files", "metadata", "store"].map(path), &["examples/proto"])?;
    // JSON and gRPC's reflection need the descriptors. `include_proto!()` includes the packages of this last call.
    ucrpc_build::configure().descriptors(true).compile(&["hello", "words"].map(path), &["examples/proto"])
}
