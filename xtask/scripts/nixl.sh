#!/bin/sh
# nixl.sh: downloads NIXL's wheels to target/tools/nixl-VERSION/wheels, and prints the folder with their UCX 1.23. That has verbs, which
# UCX's own wheels lack. The wheels need no GPU, and their dependencies, torch and CUDA's libraries, are left out.
set -eu
version=1.6.0
dir=$(cd "$(dirname "$0")/../.." && pwd)/target/tools/nixl-$version
if [ ! -d "$dir" ]; then
    mkdir -p "${dir%/*}"
    work=$(mktemp -d "$dir.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    python3 -m pip download --quiet --no-deps --only-binary=:all: --dest "$work/wheels" "nixl==$version" "nixl-cu13==$version" >&2
    python3 -m zipfile -e "$work"/wheels/nixl_cu13-*.whl "$work"
    mv -T "$work" "$dir"
fi
echo "$dir/nixl_cu13.libs"
