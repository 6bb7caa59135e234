#!/bin/sh
# rustdoc, with a description for programs instead of pages. `cargo xtask api` uses it.
case "$*" in
    *--crate-name*) RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json ;;
    *) exec rustdoc "$@" ;;
esac
