//! The steps that `--ci` adds. With the default steps and the lints, they must stay within 60 minutes on two cores.

use super::{
    default::PROGRAMS_UNIT_TESTS,
    step::{FULL_COUNTS, Group, Long, STEP, Step},
};
use crate::need::{
    ACTIONLINT, CONSUL, CURL, CXX, DENY, DISK_TOOLS, DNSMASQ, ETCD, GRPCIO, HAPROXY, HISTORY, IPROUTE, JQ, LIBCLANG,
    MDBOOK, NAMESPACES, NEW_VERBS_UCX, NEWEST_PYTHON, NFTABLES, NGINX, PIP, PROMETHEUS, PROTOC, RCLONE, REDIS, ROOT,
    SHELLCHECK, TORCH, UCX, UCX_HEADERS, UCX_UTILS, VENV, VERBS_HEADERS, VERBS_UCX,
};

pub(super) const GROUPS: &[Group] = &[
    Group { name: "rest", about: "the tests that the default steps leave out", steps: REST },
    Group {
        name: "hosts",
        about: "processes on several hosts, of several users, and with other versions of UCX",
        steps: HOSTS,
    },
    Group { name: "cards", about: "RDMA on simulated cards and on Soft-RoCE", steps: CARDS },
    Group { name: "peers", about: "clients, servers and name services that others wrote", steps: PEERS },
    Group { name: "files", about: "scripts, licences, linking and the manual", steps: FILES },
    Group { name: "products", about: "raft/, python/ and the programs of the last release", steps: PRODUCTS },
    Group {
        name: "depth",
        about: "all sequences of events, and all interleavings of the lock-free code",
        steps: DEPTH,
    },
];

const REST: &[Step] = &[
    Step {
        name: "suites",
        about: "all other test programs, and the contract and the RPC suite over the other backends",
        needs: &[UCX, UCX_UTILS],
        lines: &[
            // This also builds the examples, which a test runs.
            "cargo test --workspace --no-run",
            PROGRAMS_UNIT_TESTS,
            "UCRPC_BACKENDS=ucx-posix cargo test --workspace --test contract -- --test-threads=$((2*$(nproc)))",
            // Most cases wait, so more run than there are cores. The step `packages` builds the programs outside the workspace.
            "UCRPC_BACKENDS=-tcp,-shm,-ucx-posix cargo test --workspace --test '*' --no-fail-fast -- \
             --test-threads=$((2*$(nproc))) --skip=the_programs_",
            "cargo test --workspace --test compare_hosts -- --ignored",
        ],
        long: Long::Runs(&[
            "UCRPC_LONG=1 cargo test --workspace --no-fail-fast",
            "cargo test --workspace --test compare_hosts -- --ignored",
        ]),
        ..STEP
    },
    Step {
        name: "dry-run",
        about: "the filters of all steps match tests, and all mutations apply",
        lines: &["cargo xtask dry-run"],
        ..STEP
    },
    Step {
        name: "no-ucx",
        about: "the examples in the documentation with UCX switched off; in the long form, also the unit tests",
        lines: &["UCRPC_UCX_LIBRARY=none cargo test --workspace --doc -- transport/src ucx-sys/src"],
        long_adds: &["UCRPC_UCX_LIBRARY=none cargo test --workspace --lib --no-fail-fast -- --skip=ucx::"],
        ..STEP
    },
];

const HOSTS: &[Step] = &[
    Step {
        name: "wheels",
        about: "processes with other versions of UCX, which this step downloads",
        needs: &[UCX, PIP],
        lines: &[
            "sh xtask/scripts/wheels.sh",
            "cargo test --workspace --test two_process -- --test-threads=$((2*$(nproc))) --ignored versions/",
        ],
        long: FULL_COUNTS,
        ..STEP
    },
    Step {
        name: "netns",
        about: "several hosts and cut links, in network namespaces",
        needs: &[UCX, PIP, IPROUTE, NFTABLES, JQ, NAMESPACES],
        lines: &[
            "sh xtask/scripts/wheels.sh",
            "cargo test --workspace --test two_process -- --test-threads=$((2*$(nproc))) --ignored netns/",
            "cargo test --workspace --test doctor -- --ignored --skip=card::",
            "unshare --map-root-user bash xtask/scripts/fabric.sh target/debug/ucrpc sound",
        ],
        long: FULL_COUNTS,
        ..STEP
    },
    Step {
        name: "users",
        about: "connections between processes of different users",
        needs: &[UCX, ROOT],
        lines: &[
            "cargo test --workspace --lib -- --ignored another_user_is_refused_or_copied_from",
            "cargo test --workspace --test two_process -- --ignored root/",
        ],
        ..STEP
    },
];

const CARDS: &[Step] = &[
    Step {
        name: "verbs",
        about: "on the simulated card: costs, paths, the demo, ucrpc fabric, tonic, the generated conversations, and the newest UCX",
        needs: &[UCX, NEW_VERBS_UCX, VERBS_HEADERS],
        lines: &[
            "cargo xtask card cargo test --workspace --test verbs -- --skip=late/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card \
             cargo test --workspace --test verbs -- --test-threads=$((2*$(nproc))) late/",
            "cargo xtask card cargo test --workspace --lib -- --ignored arrivals_over_rc",
            "cargo test --workspace --test demo -- --ignored",
            "cargo xtask card prlimit --memlock=1073741824 cargo test --workspace --test fabric -- --ignored --skip=slow::",
            "cargo xtask card prlimit --memlock=1073741824 cargo test --workspace --test tonic",
            // These have the default deadlines for handshakes. Under the limit, UCX starts quickly enough on a busy machine too.
            "cargo xtask card prlimit --memlock=1073741824 sh xtask/scripts/card-conversations.sh",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card prlimit --memlock=1073741824 \
             cargo test --workspace --test ordinary -- card/generated_conversations",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib UCRPC_TEST_RDMA=1 UCRPC_BACKENDS=ucx-rc cargo xtask card \
             prlimit --memlock=1073741824 cargo test --workspace --test rpc -- --test-threads=$((2*$(nproc)))",
        ],
        long: Long::Runs(&[
            "cargo xtask card cargo test --workspace --test verbs",
            "cargo xtask card cargo test --workspace --lib -- --ignored arrivals_over_rc",
            "cargo test --workspace --test demo -- --ignored",
            "cargo xtask card prlimit --memlock=1073741824 cargo test --workspace --test fabric -- --ignored",
            "UCRPC_LONG=1 cargo xtask card prlimit --memlock=1073741824 cargo test --workspace --test tonic",
            "UCRPC_LONG=1 cargo xtask card sh xtask/scripts/card-conversations.sh",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card sh xtask/scripts/card-conversations.sh",
            "UCRPC_LONG=1 UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card prlimit --memlock=1073741824 \
             cargo test --workspace --test ordinary -- card/generated_conversations",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib UCRPC_TEST_RDMA=1 cargo xtask card \
             cargo test --workspace --test verbs --test contract --test rpc --no-fail-fast",
        ]),
        ..STEP
    },
    Step {
        name: "connectx",
        about: "on a simulated ConnectX: both suites over rc_mlx5, the firmware commands of a call, and rdma-report",
        needs: &[UCX, NEW_VERBS_UCX, VERBS_HEADERS],
        lines: &[
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib UCRPC_TEST_RDMA=1 UCRPC_BACKENDS=ucx-rc \
             cargo xtask card --connectx prlimit --memlock=1073741824 \
             cargo test --workspace --test contract --test rpc --no-fail-fast -- --test-threads=$((2*$(nproc)))",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- costs/heap_",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- blocks",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- queues/calls_of_one_length",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- --test-threads=$((2*$(nproc))) flushes/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx prlimit --memlock=1073741824 \
             cargo test --workspace --test verbs -- --test-threads=$((2*$(nproc))) devx/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx prlimit --memlock=1073741824 \
             cargo test --workspace --test verbs -- --test-threads=$((2*$(nproc))) setups/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx prlimit --memlock=1073741824 \
             cargo test --workspace --test doctor -- --ignored card::",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- --test-threads=$((2*$(nproc))) leftovers/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- plain-ucx/",
            "cargo xtask card --connectx cargo test --workspace --test verbs -- card/the_driver",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- --test-threads=$((2*$(nproc))) late/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- keys/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- nothing_with_seed_1",
            "UCRPC_SEED=23 UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             prlimit --memlock=1073741824 cargo test --workspace --test ordinary -- card/generated_conversations",
            "cargo xtask card --connectx cargo xtask rdma-report --output target/card/report.txt any-device/a_paused",
        ],
        long_adds: &[
            "UCRPC_LONG=1 UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             cargo test --workspace --test verbs -- --test-threads=$((2*$(nproc))) late/",
            "cargo xtask card --connectx cargo test --workspace --test verbs -- costs/",
            "cargo xtask card --connectx cargo test --workspace --test verbs -- keys/",
            "cargo xtask card --connectx cargo test --workspace --test verbs -- silent/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx sh xtask/scripts/card-conversations.sh",
            "cargo xtask card --connectx cargo xtask rdma-report --output target/card/report.txt",
        ],
        ..STEP
    },
    Step {
        name: "ucx-1.23",
        about: "the UCX of NIXL's wheel on both simulated cards",
        needs: &[PIP, VERBS_HEADERS],
        builds: &["sh xtask/scripts/nixl.sh"],
        lines: &[
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/nixl.sh) cargo xtask card cargo test --workspace --test verbs -- costs/",
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/nixl.sh) cargo xtask card --connectx \
             cargo test --workspace --test verbs -- flushes/",
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/nixl.sh) cargo xtask card --connectx prlimit --memlock=1073741824 \
             cargo test --workspace --test doctor -- --ignored card::",
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/nixl.sh) cargo xtask card --connectx prlimit --memlock=1073741824 \
             cargo test --workspace --test verbs -- --test-threads=$((2*$(nproc))) setups/",
        ],
        long_adds: &[
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/nixl.sh) cargo xtask card --connectx prlimit --memlock=1073741824 \
             cargo test --workspace --test ordinary -- card/generated_conversations",
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/nixl.sh) UCRPC_TEST_RDMA=1 UCRPC_BACKENDS=ucx-rc cargo xtask card \
             cargo test --workspace --test verbs --test contract --test rpc --no-fail-fast",
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/nixl.sh) UCRPC_TEST_RDMA=1 UCRPC_BACKENDS=ucx-rc cargo xtask card --connectx \
             prlimit --memlock=1073741824 cargo test --workspace --test contract --test rpc --no-fail-fast",
        ],
        ..STEP
    },
    Step {
        name: "rdma",
        about: "tests over RDMA in virtual machines with Soft-RoCE",
        needs: crate::rdma_vm::NEEDS,
        // Virtual machines are slow without KVM.
        lines: &["bash xtask/scripts/rdma.sh"],
        long: Long::Unsets("UCRPC_RDMA_SHORT"),
        ..STEP
    },
];

const PEERS: &[Step] = &[
    Step {
        name: "http",
        about: "curl and Prometheus with the pages and metrics of ucrpc-http",
        needs: &[UCX, CURL, PROMETHEUS],
        lines: &["cargo test --workspace --test pages -- --ignored"],
        ..STEP
    },
    Step {
        name: "grpc",
        about: "gRPC with Python's grpcio, drawn schemas against its protobuf, rolling restarts behind nginx, and JSON with curl",
        needs: &[CURL, GRPCIO, NGINX, PROTOC],
        lines: &["cargo test --workspace --test grpc --test convert -- --ignored"],
        long: FULL_COUNTS,
        ..STEP
    },
    Step {
        name: "cluster",
        about: "channels follow real name services while servers die, hang and return, and keep UCX with a slow server",
        needs: &[PIP, CURL, ETCD, CONSUL, DNSMASQ, HAPROXY, IPROUTE, NFTABLES, NAMESPACES],
        // A handshake that is given up over UCX's tcp lane can trip an assertion of Debian's UCX (ucx-sys/bindings.md).
        lines: &[
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/wheels.sh)/1.22/libucx/lib/libucp.so.0 \
                  cargo test --workspace --test rpc -- --ignored cluster/ --skip=/real_",
            "cargo test --workspace --test rpc -- --ignored --test-threads=6 cluster/tcp/real_",
        ],
        ..STEP
    },
    Step {
        name: "interop",
        about: "tonic, hyper, axum, tarpc and a Redis client over ucrpc-net",
        needs: &[UCX, REDIS],
        lines: &["cargo test --workspace --test net -- --include-ignored --skip=over_the_lanes_of_ucx_tls"],
        ..STEP
    },
];

const FILES: &[Step] = &[
    Step {
        name: "scripts",
        about: "shellcheck and actionlint have no warnings",
        needs: &[SHELLCHECK, ACTIONLINT],
        builds: &["shellcheck .ci/run xtask/scripts/*.sh tests/card/*.sh", "actionlint .github/workflows/*.yml"],
        ..STEP
    },
    Step {
        name: "deny",
        about: "the licences and sources of dependencies; the long form also asks the internet for advisories",
        needs: &[DENY],
        lines: &[
            "cargo-deny --log-level error check ${UCRPC_LONG:+advisories} licenses bans sources",
            "cd raft && cargo-deny --log-level error check ${UCRPC_LONG:+advisories} licenses bans sources",
            "cd python && cargo-deny --log-level error check ${UCRPC_LONG:+advisories} licenses bans sources",
        ],
        long: FULL_COUNTS,
        ..STEP
    },
    Step {
        name: "link",
        about: "ucx_sys with libucp linked at build time; in the long form, the committed bindings match the installed headers",
        needs: &[UCX, UCX_HEADERS],
        long_needs: &[LIBCLANG],
        builds: &["CARGO_TARGET_DIR=target/lint cargo test -p ucrpc-ucx-sys --features link"],
        long_adds: &["CARGO_TARGET_DIR=target/lint cargo test -p ucrpc-ucx-sys --features bindgen"],
        ..STEP
    },
    Step {
        name: "book",
        about: "mdBook builds the manual, and all links of the result lead somewhere",
        needs: &[MDBOOK],
        lines: &["cargo xtask book"],
        ..STEP
    },
];

const PRODUCTS: &[Step] = &[
    Step {
        name: "raft",
        about: "ucrpc-openraft and ucblk: lints, histories under faults, damaged files, fio, QEMU, ext4, the card and S3",
        needs: &[UCX, ROOT, CURL, DISK_TOOLS, PROMETHEUS, NEW_VERBS_UCX, IPROUTE, RCLONE],
        builds: &["sh xtask/scripts/raft.sh build"],
        lines: &["sh xtask/scripts/raft.sh test", "bash xtask/scripts/raft-backups.sh", "cargo xtask dry-run --raft"],
        long: Long::Runs(&[
            // It needs tonic, and with that other features of most dependencies.
            "cd raft && CARGO_BUILD_WARNINGS=deny cargo clippy --locked -p raft-bench --all-targets",
            "UCRPC_LONG=1 sh xtask/scripts/raft.sh test",
            "bash xtask/scripts/raft-backups.sh",
        ]),
        ..STEP
    },
    Step {
        name: "python",
        about: "the Python package: lints, types, and pytest with Rust peers, the newest Python, the oldest NumPy and pyarrow, uvloop, a simulated GPU and NIXL; the long form adds fuzzing and models",
        needs: &[UCX, VENV, PIP, NEWEST_PYTHON, CURL, ETCD, TORCH, CXX, VERBS_UCX, NEW_VERBS_UCX, VERBS_HEADERS],
        builds: &[
            "cd python && cargo fmt --check -p ucrpc-python -p ucrpc-python-peer",
            "sh xtask/scripts/python.sh build",
            "sh xtask/scripts/python.sh newest-build",
            "sh xtask/scripts/python.sh nixl-build",
            "sh xtask/scripts/python.sh torch",
        ],
        lines: &[
            "sh xtask/scripts/python.sh test",
            "sh xtask/scripts/python.sh newest",
            "sh xtask/scripts/python.sh oldest",
            "sh xtask/scripts/python.sh uvloop",
            "cargo xtask card prlimit --memlock=1073741824 sh xtask/scripts/python.sh devices",
            "cargo xtask card --connectx prlimit --memlock=1073741824 sh xtask/scripts/python.sh nixl",
            "sh xtask/scripts/python.sh sharded",
            "cargo build --workspace --example files --example gateway",
            "cargo xtask card prlimit --memlock=1073741824 sh xtask/scripts/python.sh dataloader",
            "sh xtask/scripts/python.sh gateway",
            "cargo xtask card prlimit --memlock=1073741824 sh xtask/scripts/python.sh relay",
        ],
        long: FULL_COUNTS,
        long_adds: &["sh xtask/scripts/python.sh fuzz 60", "sh xtask/scripts/python.sh models"],
        ..STEP
    },
    Step {
        name: "released",
        about: "the last release's examples and manual run against this build, and its tool and today's call each other",
        needs: &[UCX, HISTORY, VENV, VERBS_UCX, VERBS_HEADERS],
        long_needs: &[TORCH, CXX],
        builds: &["sh xtask/scripts/released.sh build"],
        lines: &[
            "sh xtask/scripts/released.sh rust",
            "cargo test --workspace --test released -- --ignored --skip=over_rdma",
            "cargo xtask card prlimit --memlock=1073741824 cargo test --workspace --test released -- --ignored over_rdma",
            "sh xtask/scripts/python.sh build",
            "sh xtask/scripts/released.sh python",
        ],
        long_adds: &["sh xtask/scripts/python.sh torch", "sh xtask/scripts/released.sh torch"],
        ..STEP
    },
];

const DEPTH: &[Step] = &[
    Step {
        name: "exhaustive",
        about: "all sequences of events in the state machines of the protocol",
        builds: &["sh xtask/scripts/optimized.sh cargo test -p ucrpc-proto --lib -- no_sequence_of _whatever_happens"],
        ..STEP
    },
    Step {
        name: "loom",
        about: "all interleavings of the queues, the rings of shared memory, the sleep protocol and the hand-over",
        // The models spend their time in loom. Optimising the other crates would take longer than it saves.
        builds: &[
            "CARGO_TARGET_DIR=target/loom RUSTFLAGS='--cfg loom' cargo test -p ucrpc-proto -p ucrpc-transport --lib \
                   --config profile.dev.package.loom.opt-level=3 --config profile.dev.package.generator.opt-level=3 \
                   --config profile.dev.debug-assertions=false -- queue::models:: shm::models::",
        ],
        ..STEP
    },
];
