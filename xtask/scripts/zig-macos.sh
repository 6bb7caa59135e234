#!/bin/bash
# A C compiler and linker for aarch64-apple-darwin. zig knows the symbols of libSystem, so a missing one is an error.
kept=()
for argument; do
    case $argument in
    # zig has a target of its own, and no libiconv, which Rust names without using it.
    -arch | arm64 | --target=* | -mmacosx-version-min=* | -nodefaultlibs | -liconv) ;;
    *) kept+=("$argument") ;;
    esac
done
exec "$(dirname "$0")/../../target/tools/zig/bin/zig" cc -target aarch64-macos -fno-sanitize=undefined "${kept[@]}"
