//! Generates the services that the tests, examples and benches of this package use.

fn main() -> std::io::Result<()> {
    let files = ["blockstore", "echo", "weights"].map(|name| format!("examples/proto/{name}.proto"));
    ucrpc_build::compile_protos(&files, &["examples/proto"])
}
