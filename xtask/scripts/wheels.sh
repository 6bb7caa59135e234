#!/bin/sh
# wheels.sh [DIR [VERSION...]]: unpacks versions of UCX to DIR/VERSION/libucx, from the wheels that its makers publish. They have no
# verbs and need no GPU. DIR defaults to UCRPC_UCX_WHEELS or ~/.cache/ucrpc/ucx, and the versions to those that the tests use.
set -eu
dir=${1:-${UCRPC_UCX_WHEELS:-${XDG_CACHE_HOME:-$HOME/.cache}/ucrpc/ucx}}
[ $# = 0 ] || shift
[ $# != 0 ] || set -- 1.16 1.19 1.22
mkdir -p "$dir"
wheels=$(mktemp -d "$dir/tmp.XXXXXX")
trap 'rm -rf "$wheels"' EXIT
for version; do
    test -e "$dir/$version/libucx/lib/libucp.so.0" && continue
    python3 -m pip download --quiet --no-deps --only-binary=:all: --dest "$wheels/$version" "libucx-cu12==$version.*"
    python3 -m zipfile -e "$wheels/$version"/libucx_cu12-*.whl "$wheels/out"
    rm -rf "${dir:?}/$version"
    mv "$wheels/out" "$dir/$version"
    test -e "$dir/$version/libucx/lib/libucp.so.0"
done
echo "$dir"
