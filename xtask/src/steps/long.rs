//! The steps that take too long for each run of CI. [A release](super::release) needs the short forms of some.

use super::step::{FULL_COUNTS, Long, STEP, Step};
use crate::need::{
    AARCH64_TARGET, AARCH64_TOOLS, ANY_UCX, CURL, CXX, DISK_TOOLS, DNSMASQ, ETCD, FOREIGN_TARGETS,
    FREE_THREADED_PYTHON, GUEST_KERNEL, GUEST_TOOLS, IPERF, IPROUTE, ISCSI, JQ, LAUNCHERS, MIRI, NAMESPACES,
    NBD_CLIENT, NEW_VERBS_UCX, NFTABLES, PIP, POSTGRES, PROTOC, REDIS, ROOT, RUNSC, RUST_SOURCES, UCX, VALGRIND, VENV,
    VERBS, VERBS_HEADERS, VERBS_UCX,
};

pub(super) const STEPS: &[Step] = &[
    Step {
        name: "packages",
        about: "outside the checkout, the README's program and the tool build from the packaged crates and from a git URL, and run",
        lines: &[
            "sh xtask/scripts/package.sh",
            "UCRPC_OUTSIDE_PACKAGES=target/package cargo test --workspace --test outside",
            "UCRPC_OUTSIDE_GIT=1 cargo test --workspace --test outside",
        ],
        ..STEP
    },
    Step {
        name: "elsewhere",
        about: "the libraries compile for macOS; ucrpc-tonic also compiles for Windows, where the core gives one error",
        needs: &[FOREIGN_TARGETS],
        builds: &["sh xtask/scripts/elsewhere.sh"],
        ..STEP
    },
    Step {
        name: "features",
        about: "the libraries build without features, and in the long form with each one alone",
        builds: &["CARGO_TARGET_DIR=target/lint sh xtask/scripts/features.sh"],
        long_adds: &["CARGO_TARGET_DIR=target/lint sh xtask/scripts/features.sh each"],
        ..STEP
    },
    Step {
        name: "instructions",
        about: "a call in the program that users write and the choice of a server stay within their numbers of instructions; \
                the long form also counts shared writes",
        needs: &[VALGRIND, UCX, NEW_VERBS_UCX, VERBS_HEADERS, ROOT],
        builds: &["cargo build --release -p instructions --bins --example pick"],
        lines: &[
            "cargo run --release -p instructions",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card prlimit --memlock=268435456 \
             cargo run --release -p instructions",
            "ulimit -n 11000 && cargo run --release -p instructions --example pick",
        ],
        long_adds: &["UCX_TLS=posix cargo run --release -p instructions --example sharing"],
        ..STEP
    },
    Step {
        name: "swap",
        about: "one flag swaps tonic in a program and its libraries; the long form also updates all of them first",
        needs: &[PROTOC],
        builds: &["sh xtask/scripts/swap-tree.sh locked"],
        long_adds: &["sh xtask/scripts/swap-tree.sh newest"],
        ..STEP
    },
    Step {
        name: "optimized",
        about: "with optimised core crates: the contract, and the generated conversations with faults; the long form builds all crates with --release",
        needs: &[UCX, NEW_VERBS_UCX, VERBS_HEADERS],
        builds: &["sh xtask/scripts/optimized.sh cargo test --workspace --test contract --test ordinary --no-run"],
        lines: &[
            "UCRPC_BACKENDS=tcp,shm,ucx-posix sh xtask/scripts/optimized.sh cargo test --workspace --test contract -- \
             --test-threads=$((2*$(nproc)))",
            "sh xtask/scripts/optimized.sh cargo test --workspace --test ordinary -- tcp/generated_conversations_keep_the_guarantees",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card prlimit --memlock=1073741824 \
             sh xtask/scripts/optimized.sh cargo test --workspace --test ordinary -- card/generated_conversations",
        ],
        long: Long::Runs(&[
            "UCRPC_LONG=1 UCRPC_BACKENDS=tcp,shm,ucx-posix cargo test --release -p ucrpc --test contract -- \
             --test-threads=$((2*$(nproc)))",
            "UCRPC_LONG=1 cargo test --release -p ucrpc --test ordinary -- tcp/generated_conversations_keep_the_guarantees",
            "UCRPC_LONG=1 UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card prlimit --memlock=1073741824 \
             cargo test --release -p ucrpc --test ordinary -- card/generated_conversations",
        ]),
        ..STEP
    },
    Step {
        name: "fuzz",
        about: "the fuzz targets build; in the long form, each runs under AddressSanitizer for a minute",
        needs: &[CXX],
        lines: &["sh xtask/scripts/fuzz.sh build"],
        long: Long::Runs(&["sh xtask/scripts/fuzz.sh 60"]),
        ..STEP
    },
    Step {
        name: "tunnel",
        about: "programs that know nothing of ucrpc, through ucrpc tunnel",
        needs: &[UCX, REDIS, IPERF, POSTGRES],
        lines: &["cargo test --workspace --test tunnel -- --ignored"],
        ..STEP
    },
    Step {
        name: "portable",
        about: "the contract and the RPC suite over TCP, with the code for macOS; in the long form, also over its other transports",
        lines: &[
            // Only Linux can prove that the server has read nothing.
            "UCRPC_BACKENDS=tcp sh xtask/scripts/portable.sh cargo test --workspace --test contract --test rpc --no-fail-fast -- \
             --test-threads=$((2*$(nproc))) --skip=a_call_is_repeated_if_the_server_closed_the_idle_connection",
        ],
        long_adds: &[
            "UCRPC_BACKENDS=unix,mem,tls sh xtask/scripts/portable.sh cargo test --workspace --test contract",
            "sh xtask/scripts/portable.sh cargo test --workspace --test streams -- a_socket_keeps_its_options",
            "sh xtask/scripts/portable.sh cargo test -p ucrpc-transport --lib -- os::",
        ],
        ..STEP
    },
    Step {
        name: "portable-py",
        about: "Python's tests that need nothing of Linux, with the code for macOS",
        needs: &[VENV, CURL, ETCD],
        lines: &["sh xtask/scripts/python.sh build", "sh xtask/scripts/python.sh portable"],
        ..STEP
    },
    Step {
        name: "gvisor",
        about: "in real gVisor, a call whose server dies runs once",
        needs: &[RUNSC, ROOT],
        lines: &[
            r#"cargo test --workspace --test restricted --config 'target."cfg(unix)".runner="runsc --root=target/runsc --network=none --ignore-cgroups do"' -- host/"#,
        ],
        ..STEP
    },
    Step {
        name: "pauses",
        about: "five minutes of the default tier's tests, with a new seed for the places where their threads pause",
        needs: crate::card::NEEDS,
        lines: &[
            "cargo xtask stress --lib --runs 1 --seconds 40 --seed {seed}",
            "UCRPC_BACKENDS=tcp,shm cargo xtask stress --test contract --seconds 60 --seed {seed}",
            "UCRPC_BACKENDS=tcp,shm,ucx-posix cargo xtask stress --test rpc --seconds 80 --seed {seed}",
            "UCRPC_TEST_RDMA=1 UCRPC_BACKENDS=ucx-rc cargo xtask card prlimit --memlock=1073741824 \
             cargo xtask stress --test rpc --seconds 60 --seed {seed}",
        ],
        ..STEP
    },
    Step {
        name: "tonic",
        about: "ucrpc-tonic builds with each of tonic's features",
        needs: &[VENV],
        builds: &["CARGO_TARGET_DIR=target/lint sh xtask/scripts/tonic-features.sh"],
        ..STEP
    },
    Step {
        name: "aarch64",
        about: "short suites of the bindings, the transport and its contract on an emulated aarch64",
        needs: &[AARCH64_TARGET, AARCH64_TOOLS],
        lines: &["bash xtask/scripts/aarch64.sh"],
        ..STEP
    },
    Step {
        name: "ucx-matrix",
        about: "the contract with UCX 1.16, 1.19 and 1.22",
        needs: &[PIP],
        lines: &[
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/wheels.sh)/1.16/libucx/lib UCRPC_BACKENDS=ucx-tcp,ucx-posix,ucx-all \
             cargo test --workspace --test contract",
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/wheels.sh)/1.19/libucx/lib UCRPC_BACKENDS=ucx-tcp,ucx-posix,ucx-all \
             cargo test --workspace --test contract",
            "UCRPC_UCX_LIBRARY=$(sh xtask/scripts/wheels.sh)/1.22/libucx/lib UCRPC_BACKENDS=ucx-tcp,ucx-posix,ucx-all \
             cargo test --workspace --test contract",
        ],
        long: FULL_COUNTS,
        ..STEP
    },
    Step {
        name: "cores",
        about: "a concurrent server uses all CPUs of a virtual machine with eight",
        needs: &[UCX, VERBS, GUEST_TOOLS, GUEST_KERNEL, IPROUTE],
        lines: &["bash xtask/scripts/cores.sh"],
        ..STEP
    },
    Step {
        name: "failovers",
        about: "in 200 seeded failovers through etcd, no two servers admit calls at the same time; the short form has a quarter",
        needs: &[ETCD],
        lines: &[
            "UCRPC_SEED=1 UCRPC_LONG=1 cargo test --workspace --test rpc -- --ignored cluster/tcp/real_election_never",
        ],
        long_adds: &["seq 2 4 | xargs -I{} env UCRPC_SEED={} UCRPC_LONG=1 \
                      cargo test --workspace --test rpc -- --ignored cluster/tcp/real_election_never"],
        ..STEP
    },
    Step {
        name: "etcd-outages",
        about: "300 servers log in again after etcd restarts, and all recover from 30 seeded outages; the short form has 3",
        needs: &[ETCD, DNSMASQ, IPROUTE, NFTABLES, NAMESPACES],
        lines: &[
            "UCRPC_LONG=1 cargo test --workspace --test rpc -- --ignored cluster/tcp/real_etcd_takes_all_logins",
            "UCRPC_SEED=2 UCRPC_LONG=1 cargo test --workspace --test rpc -- --ignored cluster/tcp/real_etcd_outages",
        ],
        long_adds: &["seq 3 11 | xargs -I{} env UCRPC_SEED={} UCRPC_LONG=1 \
                      cargo test --workspace --test rpc -- --ignored cluster/tcp/real_etcd_outages"],
        ..STEP
    },
    Step {
        name: "fabric",
        about: "ucrpc fabric finds the faults among 64 network namespaces and in three guests, and runs under srun and mpirun",
        needs: &[UCX, ROOT, VERBS, GUEST_TOOLS, GUEST_KERNEL, IPROUTE, NFTABLES, JQ, LAUNCHERS, VENV],
        lines: &[
            "cargo test --workspace --test fabric --no-run",
            "bash xtask/scripts/fabric.sh target/debug/ucrpc",
            "bash xtask/scripts/fabric-rdma.sh target/debug/ucrpc ${UCRPC_RDMA_SHORT:+faulty sound}",
            "python3 -m venv target/kubernetes && target/kubernetes/bin/pip install --quiet kubernetes-validate",
            "target/kubernetes/bin/kubernetes-validate --strict docs/fabric.yaml",
        ],
        long: Long::Unsets("UCRPC_RDMA_SHORT"),
        ..STEP
    },
    Step {
        name: "python-nogil",
        about: "the Python package switches the GIL on in free-threaded Python, and does not crash if a user forces it off",
        needs: &[VENV, FREE_THREADED_PYTHON],
        lines: &["sh xtask/scripts/python.sh build", "sh xtask/scripts/python.sh free-threaded"],
        ..STEP
    },
    Step {
        name: "python-cuda",
        about: "Python's tests of devices with the newest torch for CUDA, on a stand-in for NVIDIA's libraries",
        needs: &[UCX, VENV, CXX, VERBS_UCX, VERBS_HEADERS],
        lines: &[
            "sh xtask/scripts/python.sh build",
            "sh xtask/scripts/python.sh cuda-torch",
            "cargo xtask card prlimit --memlock=1073741824 sh xtask/scripts/python.sh cuda",
        ],
        ..STEP
    },
    Step {
        name: "raft-exports",
        about: "the manual's recipes for iSCSI and vhost-user-blk keep their data while leaders of ucblk are killed",
        needs: &[UCX, ROOT, IPROUTE, DISK_TOOLS, ISCSI],
        lines: &["cd raft && cargo test --no-run", "bash xtask/scripts/raft-exports.sh"],
        ..STEP
    },
    Step {
        name: "raft-troubles",
        about: "ucblk meets two troubles and an operator's command at a time, with 200 seeds; in the short form, with 9",
        needs: &[UCX, ROOT, DISK_TOOLS],
        lines: &["cd raft && UCBLK_TROUBLES=9 cargo test --test cluster -- --ignored --test-threads=3 troubles/"],
        long: Long::Runs(&[
            "cd raft && UCBLK_TROUBLES=200 cargo test --test cluster -- --ignored --test-threads=3 troubles/",
        ]),
        ..STEP
    },
    Step {
        name: "raft-guest",
        about: "ucblk loses no answered write in a power cut, and runs over verbs and /dev/nbd0, in virtual machines",
        needs: &[UCX, VERBS, GUEST_TOOLS, GUEST_KERNEL, IPROUTE, DISK_TOOLS, NBD_CLIENT],
        lines: &["bash xtask/scripts/raft-guest.sh"],
        ..STEP
    },
    Step {
        name: "raft-faults",
        about: "a guest verifies ext4 on a volume of ucblk through six faults in a seeded order",
        needs: &[UCX, ROOT, GUEST_TOOLS, GUEST_KERNEL, IPROUTE, DISK_TOOLS],
        lines: &[
            "cd raft && cargo test --no-run",
            "cd raft && UCBLK_FAULTS=1 cargo test --test cluster -- --ignored faults/run",
        ],
        ..STEP
    },
    Step {
        name: "mutants",
        about: "the tests find each fault that xtask/src/mutate/table.rs plants outside raft/",
        needs: &[UCX, NEW_VERBS_UCX, VERBS_HEADERS, ETCD, DNSMASQ, IPROUTE, NFTABLES, NAMESPACES],
        lines: &["cargo xtask mutate"],
        ..STEP
    },
    Step {
        name: "raft-mutants",
        about: "the test of each safety rule of ucblk fails if the rule is taken out",
        needs: &[ROOT, DISK_TOOLS],
        lines: &["cargo xtask mutate --raft"],
        ..STEP
    },
    Step {
        name: "raft-fuzz",
        about: "the parsers of ucrpc-openraft and ucblk under libFuzzer, for a minute",
        needs: &[CXX],
        lines: &["sh xtask/scripts/raft-fuzz.sh 60"],
        ..STEP
    },
    Step {
        name: "stress",
        about: "100,000 calls over 100 connections with random faults, on every transport; in the short form, 10,000",
        needs: &[UCX],
        lines: &["UCRPC_STRESS=medium cargo test --workspace --test rpc -- random_"],
        long: Long::Runs(&["UCRPC_STRESS=full cargo test --release -p ucrpc --test rpc -- --nocapture random_"]),
        ..STEP
    },
    Step {
        name: "soak",
        about: "bursts between dispatchers and calls from tokio for a minute each, and 10,000 connections that open and end, on every \
                backend; the short form has a twentieth of the bursts and connections, on three backends",
        needs: &[UCX, PIP],
        lines: &[
            "UCRPC_BACKENDS=tcp,shm,ucx-posix UCRPC_SOAK_SECONDS=3 cargo test --workspace --test contract -- \
             --test-threads=1 a_soak_of",
            "UCRPC_BACKENDS=tcp,shm,ucx-posix UCRPC_CYCLES=500 cargo test --workspace --test contract -- cycles",
        ],
        long: Long::Runs(&[
            "UCRPC_LONG=1 UCRPC_SOAK_SECONDS=${UCRPC_SOAK_SECONDS:-60} cargo test --release -p ucrpc --test contract -- \
             --test-threads=1 a_soak_of",
            "UCRPC_LONG=1 UCRPC_BACKENDS=-ucx-tcp UCRPC_CYCLES=10000 cargo test --release -p ucrpc --test contract -- --test-threads=1 cycles",
            // Over its TCP, Debian's UCX 1.13 now and then crashes on so many short connections (ucx-sys/bindings.md).
            "UCRPC_LONG=1 UCRPC_UCX_LIBRARY=$(sh xtask/scripts/wheels.sh)/1.22/libucx/lib UCRPC_BACKENDS=ucx-tcp UCRPC_CYCLES=10000 \
             cargo test --release -p ucrpc --test contract -- --test-threads=1 cycles",
            "UCRPC_LONG=1 cargo test --release -p ucrpc --test ordinary -- --test-threads=1 callers_of_all_kinds",
            "UCRPC_LONG=1 cargo test --release -p ucrpc --test ordinary -- --test-threads=1 calls_of_all_kinds",
            "UCRPC_LONG=1 cargo test --release -p ucrpc --test ordinary -- --test-threads=1 messages_in_turn",
            "UCRPC_LONG=1 cargo test --release -p ucrpc --test ordinary -- generated_conversations",
            "UCRPC_LONG=1 cargo test --release -p ucrpc --test ordinary -- calls_outlive_a_flow",
        ]),
        ..STEP
    },
    Step {
        name: "seeds",
        about: "the generated conversations and the simulated clock with new seeds, also on both simulated cards",
        needs: &[UCX, NEW_VERBS_UCX, VERBS_HEADERS],
        lines: &[
            "UCRPC_SEED={seed} cargo test --workspace --test ordinary -- generated_conversations",
            "UCRPC_SEED={seed} UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card prlimit --memlock=1073741824 \
             cargo test --workspace --test ordinary -- card/generated_conversations",
            "UCRPC_SEED=$(({seed}+1000)) UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             prlimit --memlock=1073741824 cargo test --workspace --test ordinary -- card/generated_conversations",
            "UCRPC_SEEDS={seed}..$(({seed}+10)) cargo test --workspace --test virtual_time",
            "UCRPC_SEEDS={seed}..$(({seed}+1000)) cargo test --workspace --test guarantees",
        ],
        long: FULL_COUNTS,
        ..STEP
    },
    Step {
        name: "hostile",
        about: "100,000 changed handshakes, 50,000 short clients over each transport, and 100,000 calls that time out; the short \
                form has 10,000 handshakes and 1,000 clients",
        needs: &[UCX],
        lines: &[
            "UCRPC_CONVERSATIONS=10000 cargo test --workspace --test two_process -- hostile/mutations",
            "UCRPC_CLIENTS=1000 cargo test --workspace --test two_process -- crowd/",
        ],
        long: Long::Runs(&[
            "UCRPC_CONVERSATIONS=100000 cargo test --release -p ucrpc --test two_process -- hostile/mutations",
            "UCRPC_CLIENTS=50000 cargo test --release -p ucrpc --test two_process -- crowd/",
            "cargo test --release -p ucrpc --test hostile -- deadlines::",
        ]),
        ..STEP
    },
    Step {
        name: "san",
        about: "the queues and the rings of shared memory under AddressSanitizer",
        // The sanitizer's allocator cannot work without new mappings.
        lines: &[
            "sh xtask/scripts/asan.sh cargo test -p ucrpc-proto -p ucrpc-transport --lib -- queue:: free_list:: shm:: \
                  --skip=without_descriptors_or_mappings",
        ],
        ..STEP
    },
    Step {
        name: "san-threads",
        about: "the queues under ThreadSanitizer",
        needs: &[RUST_SOURCES],
        lines: &["sh xtask/scripts/tsan.sh cargo test -p ucrpc-proto --lib -- queue:: free_list::"],
        ..STEP
    },
    Step {
        name: "san-ucx",
        about: "AddressSanitizer on the simulated card: the contract, late transfers and blocks; the long form adds the card's other \
                cases, the UCX backend's unit tests, and the contract without RDMA",
        needs: &[UCX, NEW_VERBS_UCX, VERBS_HEADERS],
        lines: &[
            // The sanitizer occupies the fixed addresses of these two cases, and replaces the `munmap` that they inspect.
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib UCRPC_TEST_RDMA=1 UCRPC_BACKENDS=ucx-rc cargo xtask card \
             prlimit --memlock=1073741824 sh xtask/scripts/asan.sh cargo test --workspace --test contract -- \
             --skip=unmapped_by_a_system_call --skip=take_the_memory_hooks",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card \
             sh xtask/scripts/asan.sh cargo test --workspace --test verbs -- late/",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card \
             sh xtask/scripts/asan.sh cargo test --workspace --test verbs -- blocks",
            "UCRPC_UCX_LIBRARY=$PWD/target/tools/ucx-1.22/lib cargo xtask card --connectx \
             sh xtask/scripts/asan.sh cargo test --workspace --test verbs -- late/",
        ],
        long_adds: &[
            // The sanitizer causes page faults of its own, `keys/` leaks its regions on purpose, and `costs/` only counts.
            "cargo xtask card sh xtask/scripts/asan.sh cargo test --workspace --test verbs -- \
             --skip=no_dispatcher_faults --skip=keys/ --skip=costs/",
            "sh xtask/scripts/asan.sh cargo test -p ucrpc-proto -p ucrpc-transport --lib -- ucx::tests::",
            "UCRPC_BACKENDS=ucx-tcp,ucx-posix,shm sh xtask/scripts/asan.sh cargo test --workspace --test contract",
        ],
        ..STEP
    },
    Step {
        name: "miri",
        about: "the queues under Miri, with eight schedules",
        needs: &[MIRI],
        lines: &["MIRIFLAGS='-Zmiri-strict-provenance -Zmiri-disable-isolation -Zmiri-many-seeds=0..8' \
                  cargo +nightly miri test -p ucrpc-proto --lib -- queue:: free_list::"],
        ..STEP
    },
];

pub(super) const BY_NAME: &[Step] = &[Step {
    name: "test",
    about: "plain `cargo test`: all tests that need neither root nor servers",
    needs: &[ANY_UCX],
    lines: &["cargo test --workspace --no-fail-fast"],
    ..STEP
}];
