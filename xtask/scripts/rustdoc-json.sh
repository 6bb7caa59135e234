#!/bin/sh
# rustdoc, with a description for programs instead of pages, and with the hidden items, which are promised too. `cargo xtask api` uses it.
case "$*" in
    *--crate-name*) RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json --document-hidden-items ;;
    *) exec rustdoc "$@" ;;
esac
