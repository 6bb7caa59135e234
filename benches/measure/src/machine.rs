//! What belongs next to every figure: the machine, the build, the command.

use std::{fmt, fs, process::Command};

use serde::Serialize;

use crate::{Cpus, allowed_cpus};

/// The commit that this program was built from.
pub const COMMIT: &str = env!("UCRPC_COMMIT");

/// The machine and the conditions of a measurement.
#[derive(Debug, Clone, Serialize)]
pub struct Machine {
    /// The CPU's model.
    pub cpu: String,
    /// How many CPUs this process may use.
    pub cores: usize,
    /// The kernel's release.
    pub kernel: String,
    /// When the measurement began.
    pub load_average: f64,
    /// The CPU of the side that answers.
    pub server_cpu: usize,
    /// The CPU of the side that measures.
    pub client_cpu: usize,
    /// The priority of both sides.
    pub scheduling: &'static str,
    /// See [`COMMIT`].
    pub commit: &'static str,
    /// The version of the installed tools, which may differ from the library that ucrpc loads.
    pub ucx_perftest: Option<String>,
    /// The command line.
    pub command: String,
}

impl Machine {
    /// Looks at this machine. `raised` is what [`crate::raise_priority`] returned.
    pub fn look(cpus: Cpus, raised: bool) -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let load = read("/proc/loadavg").split(' ').next().and_then(|text| text.parse().ok());
        let program = std::env::args().next().unwrap_or_default();
        let program = program.rsplit('/').next().unwrap_or_default().to_owned();
        Self {
            cpu: cpu_model(&read("/proc/cpuinfo")),
            cores: allowed_cpus().len(),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            load_average: load.unwrap_or(0.0),
            server_cpu: cpus.server,
            client_cpu: cpus.client,
            scheduling: if raised { "nice -10" } else { "normal priority (a higher one is not allowed)" },
            commit: COMMIT,
            ucx_perftest: tools_version(),
            command: std::iter::once(program).chain(std::env::args().skip(1)).collect::<Vec<_>>().join(" "),
        }
    }
}

/// The model of the CPU, from the text of `/proc/cpuinfo`. On aarch64 that has a number instead of a name.
pub fn cpu_model(cpuinfo: &str) -> String {
    let field = |name| cpuinfo.lines().find_map(|line| Some(line.strip_prefix(name)?.split_once(':')?.1.trim()));
    match (field("model name"), field("CPU part")) {
        (Some(model), _) => model.to_owned(),
        (None, Some(part)) => format!("{} CPU, part {part}", std::env::consts::ARCH),
        (None, None) => "unknown CPU".to_owned(),
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "machine  {}, {} cores, Linux {}", self.cpu, self.cores, self.kernel)?;
        let tools = self.ucx_perftest.as_deref().unwrap_or("not installed (Debian: apt-get install ucx-utils)");
        writeln!(f, "build    commit {}; ucx_perftest {tools}", self.commit)?;
        writeln!(f, "command  {}", self.command)?;
        write!(f, "sides    server on CPU {}, client on CPU {}, ", self.server_cpu, self.client_cpu)?;
        write!(f, "{}; load average {}", self.scheduling, self.load_average)
    }
}

fn tools_version() -> Option<String> {
    let output = Command::new("ucx_info").arg("-v").output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8_lossy(&output.stdout);
    // `# Version 1.13.1`, or in later releases `# Library version: 1.16.0`.
    let line = text.lines().find(|line| line.to_ascii_lowercase().contains("version"))?;
    line.split_whitespace().find(|word| word.starts_with(|c: char| c.is_ascii_digit())).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::cpu_model;

    #[test]
    fn a_cpu_without_a_name_has_its_number() {
        assert_eq!(cpu_model("processor\t: 0\nmodel name\t: AMD EPYC\n"), "AMD EPYC");
        assert!(cpu_model("processor\t: 0\nCPU implementer\t: 0x41\nCPU part\t: 0xd4f\n").ends_with("part 0xd4f"));
        assert_eq!(cpu_model(""), "unknown CPU");
    }
}
