#!/bin/sh
# fetch-ucx.sh DIR: unpacks a UCX below DIR without root, and links DIR/copy/lib and DIR/copy/bin to its libraries and programs.
# It takes the wheel of UCX 1.22 where Python has pip, and otherwise the packages of a system that has apt.
set -eu
mkdir -p "$1"
dir=$(cd "$1" && pwd)
rm -rf "${dir:?}/copy" "$dir/debs"
link() { mkdir "$dir/copy" && ln -s "$1" "$dir/copy/lib" && ln -s "$2" "$dir/copy/bin"; }

if sh "$(dirname "$0")/wheels.sh" "$dir" 1.22 >/dev/null; then
    chmod +x "$dir"/1.22/libucx/bin/*
    link "$dir/1.22/libucx/lib" "$dir/1.22/libucx/bin"
    exit
fi

mkdir "$dir/debs"
cd "$dir/debs"
# UCX, and those of its dependencies that the system lacks.
packages=$(apt-get --simulate --no-install-recommends install libucx0 ucx-utils | sed -n 's/^Inst \([^ ]*\) .*/\1/p')
# shellcheck disable=SC2046,SC2086 # one word for each package
apt-get -q download $(printf '%s\n' libucx0 ucx-utils $packages | sort -u)
for package in ./*.deb; do dpkg -x "$package" .; done
link "$(dirname "$(find "$PWD" -name libucp.so.0)")" "$PWD/usr/bin"
