//! The steps that read the sources and run no test.

use super::step::{STEP, Step};

pub(super) const STEPS: &[Step] = &[
    Step { name: "fmt", about: "the sources are formatted", builds: &["cargo fmt --all --check"], ..STEP },
    Step {
        name: "clippy",
        about: "clippy has no warnings",
        builds: &["CARGO_TARGET_DIR=target/lint cargo clippy --locked --workspace --all-targets -- -D warnings"],
        ..STEP
    },
    Step {
        name: "docs",
        about: "the documentation builds without warnings",
        // With an example, the dependencies have the features that they have for clippy, and need not be checked again.
        builds: &["CARGO_TARGET_DIR=target/lint RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --lib \
                   --bin xtask --bin instructions --example hello"],
        ..STEP
    },
    Step {
        name: "api",
        about: "tests/api lists the public API as it is",
        builds: &["CARGO_TARGET_DIR=target/lint cargo run --quiet -p xtask --features api -- api --check"],
        ..STEP
    },
];
