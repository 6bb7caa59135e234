#!/bin/sh
# fetch-verbs.sh DIR: unpacks a UCX with verbs and the headers of libibverbs below DIR without root, and links DIR/copy/lib and
# DIR/copy/include to them. It takes the packages of a system that has apt, and otherwise conda-forge's.
set -eu
mkdir -p "$1"
dir=$(cd "$1" && pwd)
rm -rf "${dir:?}/copy" "$dir/debs" "$dir/conda"
link() { mkdir "$dir/copy" && ln -s "$1" "$dir/copy/lib" && ln -s "$2" "$dir/copy/include"; }

unpack_debs() (
    # Ubuntu 22.04's UCX is too old.
    version=$(apt-cache policy libucx0 | sed -n 's/^ *Candidate: \([0-9]\)/\1/p')
    dpkg --compare-versions "${version:-0}" ge 1.13 || exit

    # Of UCX's dependencies, these are those of its core and its module for verbs. The others serve GPUs, and are large.
    mkdir "$dir/debs" && cd "$dir/debs" || exit
    apt-get -q download libucx0 libibverbs1 libibverbs-dev ibverbs-providers libnl-3-200 libnl-route-3-200 libnuma1 || exit
    for package in ./*.deb; do dpkg -x "$package" . || exit; done
    # Debian 12 has some of them below /lib.
    if [ -d lib ]; then cp -a lib usr; fi
)

if command -v apt-get >/dev/null && unpack_debs; then
    link "$(dirname "$(find "$dir/debs/usr" -name libucp.so.0)")" "$dir/debs/usr/include"
else
    micromamba create --yes --quiet --prefix "$dir/conda" --override-channels --channel conda-forge ucx=1.22
    link "$dir/conda/lib" "$dir/conda/include"
fi
