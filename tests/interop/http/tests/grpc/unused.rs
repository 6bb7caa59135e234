//! Whoever uses no TLS, gRPC or JSON compiles none of it.

use std::{collections::BTreeSet, process::Command};

/// The crates of a plain service. Each new one makes the build of every user longer.
const PLAIN: &str = "adler2 anyhow async-task atomic-waker base16ct bitflags block-buffer bytes cfg-if cmov const-oid cpufeatures crc32c \
    crc32fast crossbeam-queue crossbeam-utils crypto-common ctutils digest either errno fastrand flate2 \
    futures-core futures-sink getrandom hmac hybrid-array ipnet itertools libc libloading linux-raw-sys \
    log lz4_flex md-5 memchr miniz_oxide mio once_cell pin-project-lite proc-macro2 prost prost-derive prost-types \
    quote rustc-hash rustix sha2 simd-adler32 slab snap socket2 syn thiserror thiserror-impl tokio tracing \
    tracing-attributes tracing-core twox-hash typenum ucrpc ucrpc-proto ucrpc-rpc ucrpc-transport ucrpc-ucx-sys \
    unicode-ident zlib-rs";
/// What health checks, metrics and pages add.
const PAGES: &str = "bytesize comfy-table fnv hex http http-body http-body-util httparse httpdate hyper itoa lazy_static lock_api \
    parking_lot parking_lot_core procfs procfs-core prometheus scopeguard smallvec ucrpc-http unicode-segmentation unicode-width";

/// The crates that a package needs beyond the `known` ones.
fn others(package: &str, features: &str, known: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--offline", "--edges", "normal", "--prefix", "none", "-p", package, "--features", features]);
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    let names = tree.lines().filter_map(|line| line.split(' ').next());
    names.filter(|name| known.split(' ').all(|one| one != *name)).map(str::to_owned).collect()
}

#[test]
fn each_feature_brings_only_its_own_crates() {
    let http = |features| others("ucrpc-http", features, &format!("{PLAIN} {PAGES}"));
    assert_eq!(others("ucrpc", "", PLAIN), BTreeSet::new());
    assert_eq!(http(""), BTreeSet::new());
    let large = |all: BTreeSet<String>| ["h2", "serde_json", "rustls"].map(|name| all.contains(name));
    assert_eq!(large(http("grpc")), [true, false, false]);
    assert_eq!(large(http("json")), [false, true, false]);
}
