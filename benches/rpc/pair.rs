//! Pairs of processes: a server that prints its address, and a client that prints what it measured.

use std::{process::Command, time::Duration};

use measure::{Cpus, Figures, Worker, this_program};
use ucrpc::{DispatcherConfig, WaitPolicy};

/// Which CPUs the two processes use, and how they wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Each has its own CPU and never sleeps.
    Spin,
    /// Both share one CPU and sleep when they have no work.
    OneCore,
    /// Each has its own CPU and sleeps when it has no work.
    TwoCores,
    /// As [`Self::OneCore`], but ucrpc waits as by default: it spins while that pays.
    OneCoreByDefault,
    /// As [`Self::TwoCores`], but ucrpc waits as by default.
    ByDefault,
}

/// Tells a child how to wait.
pub(crate) const WAIT: &str = "UCRPC_BENCH_WAIT";
/// Tells a child its CPU. `benches/peers` reads this, too.
pub(crate) const CPU: &str = "UCRPC_BENCH_CPU";

impl Mode {
    pub(crate) fn cpus(self) -> Cpus {
        let cpus = Cpus::choose();
        let shared = matches!(self, Self::OneCore | Self::OneCoreByDefault);
        if shared { Cpus { client: cpus.server, ..cpus } } else { cpus }
    }

    /// Runs a server and then a client. `client` gets the server's address.
    pub(crate) fn run(self, mut server: Command, client: impl FnOnce(&str) -> Command) -> Result<Figures, String> {
        let wait = match self {
            Self::Spin => "spin",
            Self::OneCore | Self::TwoCores => "sleep",
            Self::OneCoreByDefault | Self::ByDefault => "default",
        };
        let start =
            |command: &mut Command, cpu: usize| Worker::start(command.env(WAIT, wait).env(CPU, cpu.to_string()));
        let mut server = start(&mut server, self.cpus().server)?;
        let address = server.line(Duration::ZERO)?;
        start(&mut client(&address), self.cpus().client)?.answer(Duration::ZERO)
    }
}

/// This benchmark again, as a child that plays a role.
pub(crate) fn role(words: &[&str]) -> Command {
    this_program(&[&["--role"], words].concat())
}

/// Prints what a client measured.
pub(crate) fn tell(figures: &Figures) {
    println!("{}", serde_json::to_string(figures).expect("numbers"));
}

/// The dispatcher that this child was told to use.
pub(crate) fn dispatcher() -> DispatcherConfig {
    let wait = match std::env::var(WAIT).as_deref() {
        Ok("spin") => WaitPolicy::Busy,
        Ok("sleep") => WaitPolicy::Event,
        _ => WaitPolicy::default(),
    };
    let mut config = DispatcherConfig::default().wait(wait);
    config.pin = std::env::var(CPU).ok().and_then(|cpu| cpu.parse().ok());
    config
}
