//! What the steps need from the machine: how to find it, and where it comes from.

use std::path::Path;

use crate::{
    shell::{tools, works},
    ucx, verbs,
};

/// A tool, a library or a permission.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Need {
    is_met: fn() -> bool,
    pub(crate) source: Source,
}

/// Where something that is missing comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// These Debian packages, with spaces between them.
    Debian(&'static str),
    /// These packages of conda-forge, which go to a folder of this name below `target/tools`.
    Conda { folder: &'static str, packages: &'static str },
    /// A download below `target/ucx`.
    CopyOfUcx,
    /// A download below `target/verbs`, or else this Debian package.
    CopyOfVerbs(&'static str),
    /// The user, who gets this advice.
    User(&'static str),
}

impl Need {
    pub(crate) fn is_met(&self) -> bool {
        (self.is_met)()
    }

    /// What to do if it is missing.
    pub(crate) fn remedy(&self) -> String {
        match self.source {
            Source::Debian(packages) => format!("apt-get install {packages}"),
            Source::Conda { folder, packages } => {
                format!("micromamba create -p ./target/tools/{folder} -c conda-forge {packages}")
            }
            Source::CopyOfUcx => "install UCX (apt-get install libucx0), and do not switch it off".to_owned(),
            Source::CopyOfVerbs(package) => {
                format!("the simulated card needs a UCX with verbs, and their headers: apt-get install {package}")
            }
            Source::User(advice) => advice.to_owned(),
        }
    }
}

const fn debian(packages: &'static str, is_met: fn() -> bool) -> Need {
    Need { is_met, source: Source::Debian(packages) }
}

const fn conda(folder: &'static str, packages: &'static str, is_met: fn() -> bool) -> Need {
    Need { is_met, source: Source::Conda { folder, packages } }
}

const fn user(advice: &'static str, is_met: fn() -> bool) -> Need {
    Need { is_met, source: Source::User(advice) }
}

/// Any UCX: the system's, or a copy.
pub(crate) const ANY_UCX: Need = Need { is_met: ucx::is_available, source: Source::CopyOfUcx };
/// A UCX that can use the simulated card, and the headers with which the card is built.
pub(crate) const VERBS_UCX: Need = Need { is_met: verbs::has_ucx, source: Source::CopyOfVerbs("libucx0") };
pub(crate) const VERBS_HEADERS: Need =
    Need { is_met: verbs::has_headers, source: Source::CopyOfVerbs("libibverbs-dev") };
/// The system's UCX.
pub(crate) const UCX: Need = debian("libucx0", ucx::is_installed);
pub(crate) const UCX_HEADERS: Need = debian("libucx-dev pkg-config", || works("pkg-config --exists ucx"));
/// `ucx_perftest`, a baseline of the benchmarks.
pub(crate) const UCX_UTILS: Need = debian("ucx-utils", || works("ucx_info -v"));
pub(crate) const LIBCLANG: Need =
    debian("libclang-dev", || works("test -e \"$LIBCLANG_PATH\" || ls /usr/lib/llvm-*/lib/libclang.so"));
/// libFuzzer is written in C++.
pub(crate) const CXX: Need = debian("g++", || works("c++ --version"));
pub(crate) const IPROUTE: Need = debian("iproute2", || works("ip -Version"));
pub(crate) const NFTABLES: Need = debian("nftables", || works("nft --version"));
/// The drivers of libibverbs. UCX loads the library itself.
pub(crate) const VERBS: Need = debian("ibverbs-providers", || Path::new("/etc/libibverbs.d").is_dir());
/// What builds and runs a guest.
pub(crate) const GUEST_TOOLS: Need = debian("qemu-system-x86 busybox-static cpio kmod xz-utils", || {
    works("qemu-system-x86_64 --version && busybox true && cpio --version && modprobe --version && xz --version")
});
pub(crate) const GUEST_KERNEL: Need = user(
    "set RDMA_VM_KERNEL_DEB to a file with Debian's package of a kernel for amd64, or on Debian run apt-get update",
    || works("test -f \"$RDMA_VM_KERNEL_DEB\" || apt-cache depends linux-image-amd64 | grep Depends"),
);
/// The newest UCX, with verbs, which the wheels lack.
pub(crate) const NEW_VERBS_UCX: Need =
    conda("ucx-1.22", "ucx=1.22", || tools().join("ucx-1.22/lib/libucp.so.0").exists());
pub(crate) const VALGRIND: Need = debian("valgrind", || works("valgrind --version"));
/// It downloads other versions of UCX.
pub(crate) const PIP: Need = debian("python3-pip", || works("python3 -m pip --version"));
pub(crate) const VENV: Need =
    debian("python3-venv", || works("python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))'"));
/// torch for CPUs with its headers, and without Intel's large BLAS.
pub(crate) const TORCH: Need = conda("torch-2.13", "python=3.11 pytorch=2.13 'libblas=*=*openblas'", || {
    tools().join("torch-2.13/bin/torchrun").exists()
});
/// The newest Python that the package supports. Debian's is the oldest.
pub(crate) const NEWEST_PYTHON: Need =
    conda("python-newest", "python=3.15", || tools().join("python-newest/bin/python3.15").exists());
pub(crate) const FREE_THREADED_PYTHON: Need =
    conda("free-threaded", "python-freethreading=3.14", || tools().join("free-threaded/bin/python3.14t").exists());
pub(crate) const REDIS: Need =
    debian("redis-server redis-tools", || works("redis-server --version && redis-benchmark --version"));
/// The programs that use and watch ucblk in its tests.
pub(crate) const DISK_TOOLS: Need = debian("fio qemu-utils libnbd-bin fuse3 e2fsprogs strace util-linux-extra", || {
    works("fio --version && qemu-img --version && nbdfuse --version && fusermount3 -V && /usr/sbin/e2fsck -V")
        && works("strace -V && fincore -V")
});
/// Debian 12's rclone cannot play an S3 server.
pub(crate) const RCLONE: Need = conda("rclone", "rclone=1.73", || tools().join("rclone/bin/rclone").exists());
pub(crate) const NBD_CLIENT: Need = debian("nbd-client", || works("/usr/sbin/nbd-client --version"));
pub(crate) const IPERF: Need = debian("iperf3", || works("iperf3 --version"));
pub(crate) const POSTGRES: Need =
    debian("postgresql", || works("pgbench --version && ls /usr/lib/postgresql/*/bin/initdb"));
pub(crate) const CURL: Need = debian("curl openssl", || works("curl --version && openssl version"));
/// Debian has the well-known types in the second package.
pub(crate) const PROTOC: Need =
    debian("protobuf-compiler libprotobuf-dev", || works("protoc -o /dev/null google/protobuf/descriptor.proto"));
pub(crate) const ETCD: Need = debian("etcd-server", || works("etcd --version"));
pub(crate) const DNSMASQ: Need = debian("dnsmasq-base", || works("dnsmasq --version"));
pub(crate) const CONSUL: Need = conda("consul", "consul", || works("consul version"));
pub(crate) const GRPCIO: Need =
    debian("python3-grpcio python3-protobuf", || works("/usr/bin/python3 -c 'import grpc, google.protobuf'"));
pub(crate) const NGINX: Need = debian("nginx-light", || works("/usr/sbin/nginx -v"));
pub(crate) const HAPROXY: Need = debian("haproxy", || works("/usr/sbin/haproxy -v"));
pub(crate) const ISCSI: Need = debian("tgt qemu-block-extra qemu-system-x86 binutils", || {
    works("/usr/sbin/tgtd --version && qemu-storage-daemon --version && ls /usr/lib/*/qemu/block-iscsi.so")
});
pub(crate) const JQ: Need = debian("jq", || works("jq --version"));
/// `mpirun` and `srun`.
pub(crate) const LAUNCHERS: Need = debian("openmpi-bin slurmctld slurmd slurm-client munge", || {
    works("mpirun --version && ls /usr/bin/srun /usr/sbin/slurmctld /usr/sbin/slurmd /usr/sbin/munged")
});
pub(crate) const PROMETHEUS: Need = debian("prometheus", || works("promtool --version && prometheus --version"));
pub(crate) const SHELLCHECK: Need = debian("shellcheck", || works("shellcheck --version"));
/// A C compiler for aarch64, and QEMU to run its programs.
pub(crate) const AARCH64_TOOLS: Need = debian("gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static", || {
    works("aarch64-linux-gnu-gcc --version && qemu-aarch64-static --version")
});
pub(crate) const DENY: Need = conda("deny", "cargo-deny", || works("cargo-deny --version"));
pub(crate) const ACTIONLINT: Need = conda("actionlint", "actionlint", || works("actionlint --version"));
/// Its configuration and its anchors change between minor versions.
pub(crate) const MDBOOK: Need = conda("mdbook", "mdbook=0.5", || works("mdbook --version | grep -F v0.5."));
pub(crate) const AARCH64_TARGET: Need =
    user("rustup target add aarch64-unknown-linux-gnu", || has_target("aarch64-unknown-linux-gnu"));
pub(crate) const FOREIGN_TARGETS: Need = user("rustup target add aarch64-apple-darwin x86_64-pc-windows-msvc", || {
    has_target("aarch64-apple-darwin") && has_target("x86_64-pc-windows-msvc")
});
/// The sources of the standard library, which is built again for ThreadSanitizer.
pub(crate) const RUST_SOURCES: Need =
    user("rustup component add rust-src", || works("test -d \"$(rustc --print sysroot)/lib/rustlib/src\""));
/// gVisor.
pub(crate) const RUNSC: Need = debian("runsc", || works("runsc --version"));
/// The C compiler and linker of releases, with the oldest glibc that a release runs on.
pub(crate) const DIST_GCC: Need = conda(
    "gcc-dist",
    cfg_select! {
        target_arch = "aarch64" => "gcc_impl_linux-aarch64=14.3 sysroot_linux-aarch64=2.28",
        _ => "gcc_impl_linux-64=14.3 sysroot_linux-64=2.28",
    },
    || works("target/tools/gcc-dist/bin/$(uname -m)-conda-linux-gnu-gcc --version"),
);
/// It installs what comes from conda-forge.
pub(crate) const MICROMAMBA: Need = user("install micromamba", || works("micromamba --version"));
pub(crate) const HISTORY: Need =
    user("git fetch --unshallow (an archive of the sources has no history: use a clone)", || {
        works("git cat-file -e $(cat tests/released/commit)")
    });
/// cargo refuses a nightly toolchain that is older than the workspace's `rust-version`.
pub(crate) const MIRI: Need = user("rustup toolchain install nightly --component miri,rust-src", || {
    works("cargo +nightly miri --version && rustc +nightly --version | grep -E '^rustc 1[.][0-9]{3}'")
});
pub(crate) const NAMESPACES: Need =
    user("run this step as root, or allow user namespaces", || works("unshare -nm true || unshare -Urnm true"));
pub(crate) const ROOT: Need = user("run this step as root", || works("test \"$(id -u)\" = 0"));

fn has_target(target: &str) -> bool {
    works(&format!("test -d \"$(rustc --print target-libdir --target {target})\""))
}

/// Returns true if nobody can be asked, and everything must run.
pub(crate) fn in_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false")
}
