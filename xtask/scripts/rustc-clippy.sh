#!/bin/sh
# As RUSTC_WORKSPACE_WRAPPER, it lints a workspace's own crates while they are built.
exec clippy-driver "$@" -D warnings
