#!/bin/sh
# As RUSTC_WORKSPACE_WRAPPER, it builds and lints our crates with the code for macOS. RUSTFLAGS would also rebuild all dependencies.
exec clippy-driver "$@" --cfg ucrpc_portable -D warnings
