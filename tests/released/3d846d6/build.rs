//! Generates two packages with the options that this release added to the generator.

fn main() -> std::io::Result<()> {
    let files = ucrpc_build::read_protos(&["proto/index.proto"], &["proto"])?;
    assert_eq!(files.file.iter().map(|file| file.package()).collect::<Vec<_>>(), ["common", "index.v1"]);
    ucrpc_build::configure()
        .descriptors(true)
        .strings_as_bytes(".index.v1.Query.legacy")
        .compile(&["proto/index.proto"], &["proto"])
}
