#!/bin/sh
# Checks the libraries without features, or with `each` feature alone in its crate. The step `clippy` has all features at once.
# tonic-features.sh has the other features of ucrpc-tonic.
set -eu
export CARGO_BUILD_WARNINGS=deny
check() {
    echo "features: ${1:-none}"
    cargo clippy --quiet -p ucrpc -p ucrpc-http -p ucrpc-net -p ucrpc-names -p ucrpc-tonic \
        --no-default-features --features "$1"
}

if [ "${1:-}" = each ]; then
    check ucrpc/tls,ucrpc-http/grpc,ucrpc-net/axum,ucrpc-tonic/channel
    check ucrpc/tower,ucrpc-http/json,ucrpc-net/tonic,ucrpc-names/tls,ucrpc-tonic/server
    echo "features: the tool as the demo builds it"
    cargo clippy --quiet -p ucrpc-cli --no-default-features
    exit
fi

check ''
