//! Generates the services for ucrpc and for tonic. Both use the same messages.

#[path = "build/schemas.rs"]
mod schemas;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    ucrpc_build::configure().descriptors(true).compile(&["proto/mirror.proto", "proto/example.proto"], &["proto"])?;
    ucrpc_build::configure().descriptors(true).compile(&["ledger.proto", "proto/meter.binpb"], &["proto"])?;
    let out = std::env::var("OUT_DIR")? + "/tonic";
    std::fs::create_dir_all(&out)?;
    let files = ucrpc_build::read_protos(&["proto/mirror.proto"], &["proto"])?;
    tonic_prost_build::configure().out_dir(out).extern_path(".interop", "crate::api").compile_fds(files)?;
    draw_schemas()
}

/// Generates the drawn messages, and a table of them. `UCRPC_SCHEMA_SEED` draws others.
fn draw_schemas() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-env-changed=UCRPC_SCHEMA_SEED");
    let seed = std::env::var("UCRPC_SCHEMA_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let out = std::env::var("OUT_DIR")?;
    let mut table = String::new();
    for syntax in [2, 3] {
        let file = format!("{out}/drawn{syntax}.proto");
        std::fs::write(&file, schemas::draw(seed, syntax))?;
        ucrpc_build::configure().emit_rerun_if_changed(false).compile(&[file], &[&out])?;
        table.extend(
            (0..schemas::MESSAGES).map(|at| format!("(\"drawn{syntax}.M{at}\", again::<drawn{syntax}::M{at}>),")),
        );
    }
    Ok(std::fs::write(format!("{out}/drawn.rs"), format!("&[{table}]"))?)
}
