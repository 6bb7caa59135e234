//! `cargo xtask rdma-vm`: runs a command in a virtual machine with Soft-RoCE. `xtask/scripts/rdma-vm.sh` does the work.

use std::{
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
};

use crate::{
    install::install,
    need::{GUEST_KERNEL, GUEST_TOOLS, IPROUTE, NEW_VERBS_UCX, NFTABLES, Need, UCX, VERBS},
    workspace::root,
};

/// What the host needs to run a virtual machine.
const FOR_A_GUEST: &[Need] = &[UCX, VERBS, GUEST_TOOLS, GUEST_KERNEL, IPROUTE, NFTABLES];

/// What the tests over RDMA need.
pub(crate) const NEEDS: &[Need] = &[UCX, NEW_VERBS_UCX, VERBS, GUEST_TOOLS, GUEST_KERNEL, IPROUTE, NFTABLES];

/// Arguments of `cargo xtask rdma-vm`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Does not install missing packages
    #[arg(long)]
    no_install: bool,
    /// Number of virtual machines. With 2, the command runs in both, and the variable RDMA_VM_NODE is 0 or 1
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    nodes: u8,
    /// Seconds until the command is killed, including the start of the virtual machine
    #[arg(long, default_value_t = 600)]
    timeout: u32,
    /// A directory that the virtual machines may write to, at the same path
    #[arg(long)]
    share: Option<String>,
    /// CPUs of each virtual machine [default: 2, with --nodes 2: 1]
    #[arg(long)]
    cpus: Option<u8>,
    /// Memory of each virtual machine, MiB
    #[arg(long, default_value_t = 1024)]
    mem: u32,
    /// Ethernet MTU. RDMA packets have the largest power of two that fits with RoCE's headers
    #[arg(long, default_value_t = 4200)]
    mtu: u16,
    /// Passes this variable to the command, in addition to UCX_*, UCRPC_*, RUST* and others; can be repeated
    #[arg(long, value_name = "NAME")]
    env: Vec<String>,
    /// Shows the consoles of the virtual machines
    #[arg(long)]
    verbose: bool,
    /// How to run the virtual machines: auto, kvm, or tcg (emulation, slow)
    #[arg(long, default_value = "auto")]
    accel: String,
    /// The number of a virtual machine that may crash
    #[arg(long)]
    may_crash: Option<u8>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Runs the command and exits with its exit code.
pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    if !args.no_install {
        install(FOR_A_GUEST);
    }
    let missing: Vec<String> = FOR_A_GUEST.iter().filter(|n| !n.is_met()).map(Need::remedy).collect();
    if !missing.is_empty() {
        return Err(format!("missing tools: {}", missing.join("; ")));
    }
    let mut command = Command::new(root().join("xtask/scripts/rdma-vm.sh"));
    let mut option = |name: &str, value: &dyn ToString| {
        command.args([name, &value.to_string()]);
    };
    option("--nodes", &args.nodes);
    option("--timeout", &args.timeout);
    option("--accel", &args.accel);
    option("--mem", &args.mem);
    option("--mtu", &args.mtu);
    args.cpus.iter().for_each(|cpus| option("--cpus", cpus));
    args.share.iter().for_each(|folder| option("--share", folder));
    args.may_crash.iter().for_each(|node| option("--may-crash", node));
    args.env.iter().for_each(|name| option("--env", name));
    if args.verbose {
        command.arg("--verbose");
    }
    command.arg("--").args(&args.command);
    // The script replaces this process, so that it gets signals.
    Err(format!("cannot start xtask/scripts/rdma-vm.sh: {}", command.exec()))
}
