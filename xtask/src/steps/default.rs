//! The steps of plain `cargo xtask test`. They share one debug build, and take at most ten minutes on two cores with it.

use super::step::{Long, STEP, Step};
use crate::{card, need::ANY_UCX};

/// In CI, the step `suites` runs these.
pub(super) const PROGRAMS_UNIT_TESTS: &str =
    "cargo test --workspace --bin ucrpc --bin ucrpc-tonic-patch --bin xtask --no-fail-fast";

pub(super) const STEPS: &[Step] = &[
    Step {
        name: "build",
        about: "the libraries and the tests of this tier build",
        lines: &["cargo test --workspace --lib --test contract --test rpc --test manual --no-run"],
        ..STEP
    },
    Step {
        name: "unit",
        about: "the unit tests of the libraries",
        // The exhaustive tests take half a minute in a debug build, so the step `exhaustive` optimises them.
        lines: &["cargo test --workspace --lib --no-fail-fast -- --skip=ucx:: \
                  --skip=_whatever_happens --skip=no_sequence_of"],
        long_adds: &[PROGRAMS_UNIT_TESTS],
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
        // Most cases wait, so more run than there are cores.
        lines: &["UCRPC_BACKENDS=tcp,shm cargo test --workspace --test contract --test rpc --no-fail-fast -- \
                  --test-threads=$((2*$(nproc)))"],
        ..STEP
    },
    Step {
        name: "ucx",
        about: "the unit tests of UCX, and the RPC suite over its shared-memory lane; in the long form, also the contract",
        needs: &[ANY_UCX],
        lines: &[
            "cargo test --workspace --lib --no-fail-fast -- ucx::",
            "UCRPC_BACKENDS=ucx-posix cargo test --workspace --test rpc -- --test-threads=$((2*$(nproc)))",
        ],
        long_adds: &["UCRPC_BACKENDS=ucx-posix cargo test --workspace --test contract"],
        ..STEP
    },
    Step {
        name: "card",
        about: "both suites over RDMA on the simulated card",
        needs: card::NEEDS,
        // Under this limit, UCX's queues are small, and it starts much faster.
        lines: &["UCRPC_TEST_RDMA=1 UCRPC_BACKENDS=ucx-rc cargo xtask card prlimit --memlock=1073741824 \
                  cargo test --workspace --test contract --test rpc --no-fail-fast -- --test-threads=$((2*$(nproc)))"],
        long: Long::Runs(&[
            "UCRPC_TEST_RDMA=1 cargo xtask card cargo test --workspace --test contract --test rpc --no-fail-fast",
        ]),
        ..STEP
    },
];
