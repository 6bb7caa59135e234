//! The steps of plain `cargo xtask test`. They share one debug build, and take at most ten minutes on two cores with it.

use super::step::{STEP, Step};
use crate::need::ANY_UCX;

pub(super) const STEPS: &[Step] = &[
    Step {
        name: "build",
        about: "the libraries, the tool and the tests of this tier build",
        lines: &[
            "cargo test --workspace --lib --bin ucrpc --bin xtask --test contract --test rpc --test manual --no-run",
        ],
        ..STEP
    },
    Step {
        name: "unit",
        about: "the unit tests",
        lines: &["cargo test --workspace --lib --bin ucrpc --bin xtask --no-fail-fast -- --skip=ucx::"],
        ..STEP
    },
    Step {
        name: "doctests",
        about: "the examples in the API documentation and in the manual",
        lines: &["cargo test --workspace --doc --no-fail-fast", "cargo test --workspace --test manual"],
        ..STEP
    },
    Step {
        name: "calls",
        about: "the transport's contract and the RPC suite, over TCP and shared memory",
        lines: &["UCRPC_BACKENDS=tcp,shm cargo test --workspace --test contract --test rpc --no-fail-fast"],
        ..STEP
    },
    Step {
        name: "ucx",
        about: "the unit tests of UCX, and both suites over its shared-memory lane",
        needs: &[ANY_UCX],
        lines: &[
            "cargo test --workspace --lib --no-fail-fast -- ucx::",
            "UCRPC_BACKENDS=ucx-posix cargo test --workspace --test contract --test rpc --no-fail-fast",
        ],
        ..STEP
    },
];
