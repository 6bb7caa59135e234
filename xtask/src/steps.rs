//! The steps of `cargo xtask test`. To add a check, add a row.

use crate::{
    need::Need::{
        self, Aarch64, Curl, Deny, Etcd, Fuzz, Grpcio, History, Iperf, Iproute, Libclang, Miri, Nftables, Nightly,
        OldRust, Pip, PkgConfig, Postgres, Prometheus, Redis, Root, Ucx, UcxHeaders, Valgrind,
    },
    run::Line,
};

/// One step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Step {
    /// Its name on the command line.
    pub(crate) name: &'static str,
    /// What it checks.
    pub(crate) about: &'static str,
    /// It cannot run without these.
    pub(crate) needs: &'static [Need],
    /// Some of its tests fail or do less without these.
    pub(crate) wants: &'static [Need],
    /// Whether `--quick` runs it.
    pub(crate) quick: bool,
    /// Whether it takes many minutes. It then runs only with `--all` or by name.
    pub(crate) long: bool,
    /// Whether the result is complete without it. True for tools that need a nightly toolchain.
    pub(crate) optional: bool,
    /// The commands, in order. The first failure ends the step.
    pub(crate) lines: &'static [Line],
    /// The commands with `--all` or by name, if they differ.
    pub(crate) thorough: &'static [Line],
}

const STEP: Step = Step {
    name: "",
    about: "",
    needs: &[],
    wants: &[],
    quick: false,
    long: false,
    optional: false,
    lines: &[],
    thorough: &[],
};

const fn line(words: &'static [&'static str]) -> Line {
    Line { env: &[], words }
}

const UNITS_WITHOUT_UCX: Line = Line {
    env: &[("UCRPC_UCX_LIBRARY", "none")],
    words: &[
        "cargo",
        "test",
        "--workspace",
        "--exclude",
        "ucrpc-ucx-sys",
        "--lib",
        "--no-fail-fast",
        "--",
        "--skip",
        "ucx::",
    ],
};

const EXAMPLES_WITHOUT_UCX: Line = Line {
    env: &[("UCRPC_UCX_LIBRARY", "none")],
    words: &["cargo", "test", "--workspace", "--doc", "--", "transport/src", "sys/src"],
};

/// All steps, quick ones first.
///
/// Tests are chosen by `--workspace --test NAME`, not by `-p`: with other packages, cargo chooses other features of their
/// dependencies, and builds most of the tree once more.
pub(crate) const STEPS: &[Step] = &[
    Step {
        name: "fmt",
        about: "the sources are formatted",
        quick: true,
        lines: &[line(&["cargo", "fmt", "--all", "--check"])],
        ..STEP
    },
    Step {
        name: "clippy",
        about: "clippy has no warnings",
        quick: true,
        lines: &[line(&["cargo", "clippy", "--workspace", "--all-targets", "--", "-D", "warnings"])],
        ..STEP
    },
    Step {
        name: "docs",
        about: "the documentation builds without warnings",
        quick: true,
        lines: &[Line {
            env: &[("RUSTDOCFLAGS", "-D warnings")],
            words: &["cargo", "doc", "--workspace", "--no-deps"],
        }],
        ..STEP
    },
    Step {
        name: "api",
        about: "tests/api lists the public API as it is",
        quick: true,
        lines: &[line(&["cargo", "xtask", "api", "--check"])],
        ..STEP
    },
    Step {
        name: "wheels",
        about: "downloads other versions of UCX, which some tests use",
        needs: &[Pip],
        quick: true,
        lines: &[line(&["sh", "xtask/scripts/wheels.sh"])],
        ..STEP
    },
    Step {
        name: "test",
        about: "all tests of the workspace, on every transport",
        needs: &[Ucx],
        wants: &[Iproute, Nftables],
        quick: true,
        lines: &[line(&["cargo", "test", "--workspace", "--no-fail-fast"])],
        ..STEP
    },
    Step {
        name: "users",
        about: "shared memory between two users",
        needs: &[Root],
        optional: true,
        lines: &[line(&[
            "cargo",
            "test",
            "--workspace",
            "--lib",
            "--",
            "--exact",
            "shm::tests::processes::another_user_is_refused_or_copied_from",
            "--ignored",
        ])],
        ..STEP
    },
    Step {
        name: "no-ucx",
        about: "the tests that do not need UCX, with UCX switched off; by name, all of them",
        quick: true,
        lines: &[UNITS_WITHOUT_UCX, EXAMPLES_WITHOUT_UCX],
        // The others switch UCX off by themselves, so the step `test` has run them. They are here for machines without UCX.
        thorough: &[
            UNITS_WITHOUT_UCX,
            Line {
                env: &[("UCRPC_UCX_LIBRARY", "none")],
                // Nothing in mem:// and unix:// could notice that UCX is missing. The step `test` runs them.
                words: &[
                    "cargo",
                    "test",
                    "--workspace",
                    "--test",
                    "contract",
                    "--",
                    "--skip",
                    "ucx-",
                    "--skip",
                    "auto/",
                    "--skip",
                    "mem/",
                    "--skip",
                    "unix/",
                ],
            },
            EXAMPLES_WITHOUT_UCX,
            line(&["cargo", "test", "--workspace", "--test", "disabled"]),
            Line {
                env: &[("UCRPC_UCX_LIBRARY", "none")],
                words: &[
                    "cargo",
                    "test",
                    "--workspace",
                    "--test",
                    "rpc",
                    "--",
                    "--skip",
                    "ucx-",
                    "--skip",
                    "auto-ucx",
                    "--skip",
                    "cluster/",
                ],
            },
            line(&["cargo", "test", "--workspace", "--test", "call", "--no-fail-fast"]),
            line(&["cargo", "test", "--workspace", "--test", "doctor", "planted::"]),
        ],
        ..STEP
    },
    Step {
        name: "rdma",
        about: "tests over RDMA in virtual machines with Soft-RoCE; --rdma and --all run more of them",
        needs: crate::rdma_vm::NEEDS,
        wants: &[Nftables],
        // Virtual machines are slow without KVM.
        lines: &[Line { env: &[("UCRPC_RDMA_SHORT", "1")], words: &["bash", "xtask/scripts/rdma.sh"] }],
        thorough: &[line(&["bash", "xtask/scripts/rdma.sh"])],
        ..STEP
    },
    Step {
        name: "instructions",
        about: "a small call and the choice of a server take no more instructions than before",
        needs: &[Valgrind],
        lines: &[
            line(&["cargo", "run", "--release", "-p", "instructions"]),
            line(&["sh", "-c", "ulimit -n 11000 && cargo run --release -p instructions --example pick"]),
        ],
        ..STEP
    },
    Step {
        name: "link",
        about: "ucx_sys with libucp linked at build time",
        needs: &[Ucx, UcxHeaders, PkgConfig],
        lines: &[line(&["cargo", "test", "-p", "ucrpc-ucx-sys", "--features", "link"])],
        ..STEP
    },
    Step {
        name: "msrv",
        about: "the oldest supported Rust builds the libraries and the tool, and runs the README's program",
        needs: &[OldRust],
        lines: &[
            Line {
                env: &[("RUSTC", "/usr/bin/rustc"), ("CARGO_TARGET_DIR", "target/msrv")],
                words: &[
                    "/usr/bin/cargo",
                    "check",
                    "--locked",
                    "-p",
                    "ucrpc",
                    "-p",
                    "ucrpc-http",
                    "-p",
                    "ucrpc-net",
                    "-p",
                    "ucrpc-cli",
                    "-p",
                    "ucrpc-names",
                    "-p",
                    "xtask",
                    "--features",
                    "ucrpc/tower",
                    "--features",
                    "ucrpc-http/grpc,ucrpc-http/json",
                ],
            },
            Line {
                env: &[("UCRPC_OUTSIDE_RUST", "/usr/bin")],
                words: &["cargo", "test", "--workspace", "--test", "outside", "--no-fail-fast"],
            },
        ],
        ..STEP
    },
    Step {
        name: "packages",
        about: "packs everything as for a registry, and builds the tool and the README's program from the packages",
        lines: &[
            line(&[
                "cargo",
                "package",
                "--no-verify",
                "--allow-dirty",
                "-p",
                "ucrpc",
                "-p",
                "ucrpc-ucx-sys",
                "-p",
                "ucrpc-transport",
                "-p",
                "ucrpc-rpc",
                "-p",
                "ucrpc-build",
                "-p",
                "ucrpc-net",
                "-p",
                "ucrpc-http",
                "-p",
                "ucrpc-measure",
                "-p",
                "ucrpc-cli",
                "-p",
                "ucrpc-names",
            ]),
            Line {
                env: &[("UCRPC_OUTSIDE_PACKAGES", "target/package")],
                words: &["cargo", "test", "--workspace", "--test", "outside", "--no-fail-fast"],
            },
        ],
        ..STEP
    },
    Step {
        name: "aarch64",
        about: "short suites of the bindings, the transport and its contract on an emulated aarch64",
        needs: &[OldRust, Aarch64],
        lines: &[line(&["bash", "ci/aarch64.sh"])],
        ..STEP
    },
    Step {
        name: "bindgen",
        about: "the committed bindings match the installed headers",
        needs: &[Ucx, UcxHeaders, Libclang, PkgConfig],
        lines: &[line(&["cargo", "test", "-p", "ucrpc-ucx-sys", "--features", "bindgen"])],
        ..STEP
    },
    Step {
        name: "tunnel",
        about: "programs that know nothing of ucrpc, through ucrpc tunnel",
        needs: &[Ucx, Redis, Iperf, Postgres],
        lines: &[line(&["cargo", "test", "--workspace", "--test", "tunnel", "--no-fail-fast", "--", "--ignored"])],
        ..STEP
    },
    Step {
        name: "http",
        about: "curl and Prometheus with the pages and metrics of ucrpc-http",
        needs: &[Ucx, Curl, Prometheus],
        lines: &[line(&["cargo", "test", "--workspace", "--test", "pages", "--no-fail-fast", "--", "--ignored"])],
        ..STEP
    },
    Step {
        name: "grpc",
        about: "gRPC with Python's grpcio, and JSON with curl",
        needs: &[Curl, Grpcio],
        lines: &[line(&["cargo", "test", "--workspace", "--test", "grpc", "--no-fail-fast", "--", "--ignored"])],
        ..STEP
    },
    Step {
        name: "cluster",
        about: "channels follow a real etcd while servers die, hang and return, and try UCX again after a fallback",
        needs: &[Ucx, Etcd],
        lines: &[line(&["cargo", "test", "--workspace", "--test", "rpc", "--", "--ignored", "cluster/"])],
        ..STEP
    },
    Step {
        name: "interop",
        about: "tonic, hyper, axum, tarpc and a Redis client over ucrpc-net",
        needs: &[Ucx, Redis],
        lines: &[
            line(&["cargo", "test", "--workspace", "--test", "net", "--", "--ignored", "with_redis"]),
            line(&["cargo", "test", "-p", "ucrpc-net", "--doc", "--all-features"]),
        ],
        ..STEP
    },
    Step {
        name: "released",
        about: "today's build and each released one talk to each other, in both directions",
        needs: &[Ucx, History],
        lines: &[
            line(&["sh", "xtask/scripts/released.sh"]),
            line(&["cargo", "test", "--workspace", "--test", "two_process", "--", "--ignored", "released"]),
            line(&["cargo", "test", "--workspace", "--test", "released", "--", "--ignored"]),
        ],
        ..STEP
    },
    Step {
        name: "stress",
        long: true,
        about: "100,000 calls over 100 connections with random faults, on every transport",
        needs: &[Ucx],
        lines: &[line(&["sh", "xtask/scripts/stress.sh"])],
        ..STEP
    },
    Step {
        name: "hostile",
        long: true,
        about: "100,000 changed handshakes, 50,000 short clients over each transport, and 100,000 calls that time out",
        needs: &[Ucx],
        lines: &[
            Line {
                env: &[("UCRPC_CONVERSATIONS", "100000")],
                words: &[
                    "cargo",
                    "test",
                    "--release",
                    "-p",
                    "ucrpc",
                    "--test",
                    "two_process",
                    "--",
                    "hostile/mutations",
                ],
            },
            Line {
                env: &[("UCRPC_CLIENTS", "50000")],
                words: &["cargo", "test", "--release", "-p", "ucrpc", "--test", "two_process", "--", "crowd/"],
            },
            line(&["cargo", "test", "--release", "-p", "ucrpc", "--test", "hostile", "--", "deadlines::"]),
        ],
        ..STEP
    },
    Step {
        name: "loom",
        about: "all interleavings of the queues, the rings of shared memory and the sleep protocol",
        lines: &[line(&["sh", "xtask/scripts/loom.sh"])],
        ..STEP
    },
    Step {
        name: "valgrind",
        long: true,
        about: "the UCX backend and UCX under valgrind",
        needs: &[Ucx, Valgrind],
        lines: &[line(&["sh", "xtask/scripts/valgrind.sh"])],
        ..STEP
    },
    Step {
        name: "san",
        long: true,
        about: "the queues under AddressSanitizer and ThreadSanitizer",
        needs: &[Nightly],
        optional: true,
        lines: &[line(&["sh", "xtask/scripts/san.sh"])],
        ..STEP
    },
    Step {
        name: "san-ucx",
        long: true,
        about: "the contract tests over UCX under AddressSanitizer",
        needs: &[Nightly, Ucx],
        optional: true,
        lines: &[line(&["sh", "xtask/scripts/san-ucx.sh"])],
        ..STEP
    },
    Step {
        name: "miri",
        about: "the queues under Miri",
        needs: &[Miri],
        optional: true,
        lines: &[line(&["sh", "xtask/scripts/miri.sh"])],
        ..STEP
    },
    Step {
        name: "fuzz",
        about: "each fuzz target for a few seconds",
        needs: &[Fuzz],
        optional: true,
        lines: &[line(&["sh", "xtask/scripts/fuzz.sh", "20"])],
        ..STEP
    },
    Step {
        name: "deny",
        about: "licences, security advisories and sources of dependencies",
        needs: &[Deny],
        optional: true,
        lines: &[line(&["cargo", "deny", "check"])],
        ..STEP
    },
];
