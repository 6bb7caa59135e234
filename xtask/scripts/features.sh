#!/bin/sh
# Checks the libraries without features, or with `each` feature alone in its crate. The step `clippy` has all features at once.
# tonic-features.sh has the other features of ucrpc-tonic.
set -eu
check() {
    echo "features: ${1:-none}"
    cargo clippy --quiet -p ucrpc -p ucrpc-http -p ucrpc-net -p ucrpc-names -p ucrpc-tonic \
        --no-default-features --features "$1" -- -D warnings
}

if [ "${1:-}" = each ]; then
    check ucrpc/tls,ucrpc-http/grpc,ucrpc-net/axum,ucrpc-tonic/channel
    check ucrpc/tower,ucrpc-http/json,ucrpc-net/tonic,ucrpc-names/tls,ucrpc-tonic/server
    echo "features: the tool as the demo builds it"
    cargo clippy --quiet -p ucrpc-cli --no-default-features -- -D warnings
    exit
fi

check ''
echo "features: the bindings under the name of their folder"
user=$(mktemp -d)
trap 'rm -rf "$user"' EXIT
cargo init --quiet --lib --vcs none --name user "$user"
echo "ucx-sys.path = \"$PWD/ucx-sys\"" >>"$user/Cargo.toml"
echo 'pub use ucx_sys::load;' >"$user/src/lib.rs"
cp Cargo.lock "$user"
cargo check --quiet --offline --manifest-path "$user/Cargo.toml"
