//! The steps that read the sources and run no test.

use super::step::{STEP, Step};

pub(super) const STEPS: &[Step] = &[
    Step { name: "fmt", about: "the sources are formatted", builds: &["cargo fmt --all --check"], ..STEP },
    Step { name: "clippy", about: "clippy has no warnings", lines: &["sh xtask/scripts/clippy.sh"], ..STEP },
    Step {
        name: "docs",
        about: "the API documentation, also of the tools, builds without warnings",
        // With an example, the dependencies have the features that they have for clippy, and need not be checked again.
        builds: &["CARGO_TARGET_DIR=target/lint CARGO_BUILD_WARNINGS=deny cargo doc --workspace --no-deps --lib \
                   --bin xtask --bin instructions --example hello"],
        ..STEP
    },
];
