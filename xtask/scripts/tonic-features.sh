#!/bin/sh
# Checks ucrpc-tonic with each of tonic's features, with the oldest tonic, and with the oldest Rust. Some features compile much C.
set -eu
cd "$(dirname "$0")/../.."

# The list is tonic's own, so a feature that we do not forward fails.
features=$(cargo metadata --format-version 1 --locked | python3 -c '
import json, sys
print(*next(p["features"] for p in json.load(sys.stdin)["packages"] if p["name"] == "tonic"))')
for feature in $features ucrpc-axum ucrpc-tls channel,tls-ring server,tls-ring; do
    echo "tonic: $feature"
    cargo clippy --quiet -p ucrpc-tonic --no-default-features --features "$feature" -- -D warnings
done

user=$(mktemp -d)
trap 'rm -rf "$user"' EXIT
mkdir "$user/src"
echo 'pub use tonic::transport::{Channel, Server};' >"$user/src/lib.rs"
pin() {
    echo "tonic: version $1"
    cp Cargo.lock "$user"
    cat >"$user/Cargo.toml" <<END
[package]
name = "user"
edition = "2024"

[dependencies]
tonic = { package = "ucrpc-tonic", path = "$PWD/tonic", features = ["tls-ring"] }
pinned = { package = "tonic", version = "=$1" }
END
}

pin 0.14.0
cargo check --quiet --manifest-path "$user/Cargo.toml" --target-dir "${CARGO_TARGET_DIR:-target}"
# The last one for Rust 1.85.
pin 0.14.5
# In CI, that is the clippy of another compiler.
unset RUSTC_WORKSPACE_WRAPPER
RUSTC=$PWD/target/tools/rust/bin/rustc target/tools/rust/bin/cargo check --quiet --manifest-path "$user/Cargo.toml" --target-dir target/msrv
