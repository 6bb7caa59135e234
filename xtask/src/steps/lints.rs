//! The steps that read the sources and run no test.

use super::step::{STEP, Step};

pub(super) const STEPS: &[Step] = &[
    Step { name: "fmt", about: "the sources are formatted", builds: &["cargo fmt --all --check"], ..STEP },
    Step { name: "clippy", about: "clippy has no warnings", lines: &["sh xtask/scripts/clippy.sh"], ..STEP },
    Step {
        name: "api",
        about: "the documentation of the libraries has no warnings, and tests/api lists their public API as it is",
        builds: &["CARGO_TARGET_DIR=target/lint cargo build --quiet -p xtask --features api"],
        lines: &["target/lint/debug/xtask api --check"],
        ..STEP
    },
];
