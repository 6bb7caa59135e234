#!/bin/sh
# readme-program.sh FOLDER: writes the README's program as a package of its own, which uses this clone.
set -eu
root=$(cd "$(dirname "$0")/../.." && pwd)

block() { # LANGUAGE NUMBER
    awk -v fence="\`\`\`$1" -v number="$2" '/^```/ { inside = $0 == fence && ++seen == number; next } inside' "$root/README.md"
}

mkdir -p "$1/proto" "$1/src"
cd "$1"
printf '[workspace]\n\n[package]\nname = "readme"\nedition = "2024"\n\n' >Cargo.toml
block toml 1 | sed "s|\"\.\./ucrpc|\"$root|" >>Cargo.toml
block protobuf 1 >proto/store.proto
block rust 1 >build.rs
block rust 2 >src/main.rs
cp "$root/Cargo.lock" .
