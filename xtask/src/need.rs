//! Tools that the steps need: how to find them, and which Debian package has them.

use std::{
    path::Path,
    process::{Command, Stdio},
};

/// A tool or library.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// libucp, which ucrpc loads at run time.
    Ucx,
    /// UCX's headers and pkg-config file.
    UcxHeaders,
    /// libclang, for bindgen.
    Libclang,
    /// `pkg-config`.
    PkgConfig,
    /// `ip`, for network namespaces.
    Iproute,
    /// `nft`, to drop packets.
    Nftables,
    /// The drivers of libibverbs. UCX loads the library itself.
    Verbs,
    /// `qemu-system-x86_64`, for virtual machines with RDMA devices.
    Qemu,
    /// A static busybox, to start the virtual machine.
    Busybox,
    /// `cpio`, to pack the virtual machine's first files.
    Cpio,
    /// `depmod` and `modprobe`.
    Kmod,
    /// `xz`, to unpack the virtual machine's kernel.
    Xz,
    /// `ucx_perftest`, a baseline of the benchmarks.
    UcxUtils,
    /// `valgrind`.
    Valgrind,
    /// Python with pip, to download other versions of UCX.
    Pip,
    /// `redis-server` and `redis-benchmark`, programs that know nothing of ucrpc.
    Redis,
    /// `iperf3`, which moves as many bytes as it can.
    Iperf,
    /// PostgreSQL's server and `pgbench`.
    Postgres,
    /// `curl`, as a client of `ucrpc-http`.
    Curl,
    /// `etcd`, in which channels find their servers.
    Etcd,
    /// Python's gRPC, as client and server.
    Grpcio,
    /// Prometheus, with `promtool`.
    Prometheus,
    /// The oldest Rust that builds the libraries, next to the one that builds this program.
    OldRust,
    /// A C compiler for aarch64, and QEMU to run its programs.
    Aarch64,
    /// The git history up to the first release that today's build must get along with.
    History,
    /// A nightly toolchain, for its sanitizers.
    Nightly,
    /// A nightly toolchain with cargo-fuzz.
    Fuzz,
    /// A nightly toolchain with Miri.
    Miri,
    /// cargo-deny.
    Deny,
    /// The rights of root, for tests in which one side becomes another user.
    Root,
}

impl Need {
    /// The Debian packages that contain it, with a space between them.
    pub(crate) const fn packages(self) -> Option<&'static str> {
        match self {
            Self::Ucx => Some("libucx0"),
            Self::UcxHeaders => Some("libucx-dev"),
            Self::Libclang => Some("libclang-dev"),
            Self::PkgConfig => Some("pkg-config"),
            Self::Iproute => Some("iproute2"),
            Self::Nftables => Some("nftables"),
            Self::Verbs => Some("ibverbs-providers"),
            Self::Qemu => Some("qemu-system-x86"),
            Self::Busybox => Some("busybox-static"),
            Self::Cpio => Some("cpio"),
            Self::Kmod => Some("kmod"),
            Self::Xz => Some("xz-utils"),
            Self::UcxUtils => Some("ucx-utils"),
            Self::Valgrind => Some("valgrind"),
            Self::Pip => Some("python3-pip"),
            Self::Redis => Some("redis-server redis-tools"),
            Self::Iperf => Some("iperf3"),
            Self::Postgres => Some("postgresql"),
            Self::Curl => Some("curl"),
            Self::Etcd => Some("etcd-server"),
            Self::Grpcio => Some("python3-grpcio python3-protobuf"),
            Self::Prometheus => Some("prometheus"),
            Self::OldRust => Some("rustc-web=1.85.* cargo-web=1.85.* libstd-rust-web-dev=1.85.*"),
            Self::Aarch64 => Some("gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static"),
            Self::History | Self::Nightly | Self::Fuzz | Self::Miri | Self::Deny | Self::Root => None,
        }
    }

    /// The command that installs it.
    pub(crate) fn remedy(self) -> String {
        match self {
            Self::History => "git fetch --unshallow (an archive of the sources has no history: use a clone)".to_owned(),
            Self::Nightly => "rustup toolchain install nightly".to_owned(),
            Self::Fuzz => "rustup toolchain install nightly && cargo install cargo-fuzz".to_owned(),
            Self::Miri => "rustup +nightly component add miri rust-src".to_owned(),
            Self::Deny => "cargo install cargo-deny".to_owned(),
            Self::Root => "run this as root".to_owned(),
            _ => format!("apt-get install {}", self.packages().unwrap_or_default()),
        }
    }

    /// Whether it is installed.
    pub(crate) fn is_met(self) -> bool {
        match self {
            Self::Ucx => ucx_is_here(),
            Self::UcxHeaders => {
                std::env::var_os("UCX_DIR").is_some_and(|dir| Path::new(&dir).join("include/ucp/api/ucp.h").is_file())
                    || Path::new("/usr/include/ucp/api/ucp.h").is_file()
                    || works("pkg-config", &["--exists", "ucx"])
            }
            Self::Libclang => libclang_is_here(),
            Self::PkgConfig => works("pkg-config", &["--version"]),
            Self::Iproute => works("ip", &["-Version"]),
            Self::Nftables => works("nft", &["--version"]),
            Self::Verbs => Path::new("/etc/libibverbs.d").is_dir(),
            Self::Qemu => works("qemu-system-x86_64", &["--version"]),
            Self::Busybox => works("busybox", &["true"]),
            Self::Cpio => works("cpio", &["--version"]),
            Self::Kmod => works("/sbin/modprobe", &["--version"]),
            Self::Xz => works("xz", &["--version"]),
            Self::UcxUtils => works("ucx_info", &["-v"]),
            Self::Valgrind => works("valgrind", &["--version"]),
            Self::Pip => works("python3", &["-m", "pip", "--version"]),
            Self::Redis => works("redis-server", &["--version"]) && works("redis-benchmark", &["--version"]),
            Self::Iperf => works("iperf3", &["--version"]),
            Self::Postgres => works("pgbench", &["--version"]) && Path::new("/usr/lib/postgresql").is_dir(),
            Self::Curl => works("curl", &["--version"]),
            Self::Etcd => works("etcd", &["--version"]),
            Self::Grpcio => works("/usr/bin/python3", &["-c", "import grpc, google.protobuf"]),
            Self::Prometheus => works("promtool", &["--version"]),
            Self::OldRust => output("/usr/bin/rustc", &["--version"]).is_some_and(|v| v.starts_with("rustc 1.85.")),
            Self::Aarch64 => {
                works("aarch64-linux-gnu-gcc", &["--version"]) && works("qemu-aarch64-static", &["--version"])
            }
            Self::History => works("git", &["-C", env!("CARGO_MANIFEST_DIR"), "cat-file", "-e", "ec01c64^{commit}"]),
            Self::Nightly => works("cargo", &["+nightly", "--version"]),
            Self::Fuzz => works("cargo", &["+nightly", "fuzz", "--version"]),
            Self::Miri => works("cargo", &["+nightly", "miri", "--version"]),
            Self::Deny => works("cargo", &["deny", "--version"]),
            Self::Root => works("sh", &["-c", "test \"$(id -u)\" = 0"]),
        }
    }
}

/// Whether the program runs and succeeds.
pub(crate) fn works(program: &str, arguments: &[&str]) -> bool {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Whether the loader would find a libucp. The tests show whether it works.
fn ucx_is_here() -> bool {
    match std::env::var("UCRPC_UCX_LIBRARY").as_deref() {
        Ok("none") => return false,
        Ok(path) if !path.is_empty() => return Path::new(path).exists(),
        _ => {}
    }
    output("ldconfig", &["-p"])
        .or_else(|| output("/sbin/ldconfig", &["-p"]))
        .is_some_and(|all| all.contains("libucp.so.0"))
        || std::env::var("LD_LIBRARY_PATH")
            .is_ok_and(|path| path.split(':').any(|dir| Path::new(dir).join("libucp.so.0").exists()))
}

fn libclang_is_here() -> bool {
    if let Some(dir) = std::env::var_os("LIBCLANG_PATH") {
        return Path::new(&dir).exists();
    }
    if works("llvm-config", &["--version"]) {
        return true;
    }
    // Debian has a directory for each version.
    let Ok(versions) = std::fs::read_dir("/usr/lib") else { return false };
    let mut versions = versions.flatten().filter(|e| e.file_name().to_string_lossy().starts_with("llvm-"));
    versions.any(|e| {
        std::fs::read_dir(e.path().join("lib")).is_ok_and(|mut files| {
            files.any(|f| f.is_ok_and(|f| f.file_name().to_string_lossy().starts_with("libclang")))
        })
    })
}

/// The output of a program, if it succeeds.
pub(crate) fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).stderr(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Installs the packages of everything that is missing. If that is not possible, prints the packages and the reason.
pub(crate) fn install(needs: &[Need]) {
    let mut packages: Vec<_> = needs.iter().filter(|n| !n.is_met()).filter_map(|n| n.packages()).collect();
    packages.sort_unstable();
    packages.dedup();
    if packages.is_empty() {
        return;
    }
    let list = packages.join(" ");
    if !works("apt-get", &["--version"]) {
        println!("setup: this machine has no apt-get; install these Debian packages yourself: {list}");
        return;
    }
    let sudo: &[&str] = match output("id", &["-u"]).as_deref() {
        Some("0") => &[],
        _ if works("sudo", &["-n", "true"]) => &["sudo", "-n"],
        _ => {
            println!("setup: not root, and sudo asks for a password; run this yourself: sudo apt-get install {list}");
            return;
        }
    };
    println!("setup: installing {list}");
    let apt = |arguments: &[&str]| {
        let line: Vec<&str> = [sudo, &["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q"], arguments].concat();
        let mut command = Command::new(line[0]);
        command.args(&line[1..]).stdin(Stdio::null()).stdout(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    };
    if !apt(&["update"]) {
        println!("setup: apt-get update failed; trying to install anyway");
    }
    let install = |packages: &str| {
        let words: Vec<&str> = packages.split(' ').collect();
        apt(&[&["install", "-y", "--no-install-recommends"], words.as_slice()].concat())
    };
    if install(&list) {
        return;
    }
    // One unknown package makes apt-get refuse all of them. Install the others one by one.
    for package in packages {
        if !install(package) {
            println!("setup: apt-get install {package} failed");
        }
    }
}
