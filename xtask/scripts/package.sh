#!/bin/sh
# Packs all published crates into target/package, as a registry would have them.
set -eu
rm -rf target/package
exec cargo package --quiet --no-verify --allow-dirty -p ucrpc -p ucrpc-ucx-sys -p ucrpc-proto -p ucrpc-transport -p ucrpc-rpc -p ucrpc-build \
    -p ucrpc-net -p ucrpc-http -p ucrpc-json -p ucrpc-measure -p ucrpc-cli -p ucrpc-names -p ucrpc-tonic
