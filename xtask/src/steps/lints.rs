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
        builds: &["CARGO_TARGET_DIR=target/lint RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps"],
        ..STEP
    },
    Step {
        name: "api",
        about: "tests/api lists the public API as it is",
        builds: &["CARGO_TARGET_DIR=target/lint cargo run --quiet -p xtask --features api -- api --check"],
        ..STEP
    },
];
