#!/bin/sh
# Checks ucrpc-tonic with each of tonic's features. Some features compile much C.
set -eu
cd "$(dirname "$0")/../.."
export CARGO_BUILD_WARNINGS=deny

# The list is tonic's own, so a feature that we do not forward fails.
features=$(cargo metadata --format-version 1 --locked | python3 -c '
import json, sys
print(*next(p["features"] for p in json.load(sys.stdin)["packages"] if p["name"] == "tonic"))')
for feature in $features ucrpc-axum ucrpc-tls channel,tls-ring server,tls-ring; do
    echo "tonic: $feature"
    cargo clippy --quiet -p ucrpc-tonic --no-default-features --features "$feature"
done
