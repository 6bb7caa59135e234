//! The baseline of UCX: its own benchmark, `ucx_perftest`, with the settings that ucrpc uses.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener},
    process::{Command, Stdio},
    time::Duration,
};

use crate::{Cpus, Figures, Worker};

/// The settings that change what UCX does on the path. Unless the environment sets them, `ucx_perftest` gets ucrpc's defaults.
const SETTINGS: [&str; 5] = [
    "UCX_TCP_TX_SEG_SIZE",
    "UCX_TCP_RX_SEG_SIZE",
    "UCX_MM_ERROR_HANDLING",
    "UCX_KEEPALIVE_INTERVAL",
    "UCX_UD_VERBS_ETH_DGID_CHECK",
];
/// The fewest iterations of a run. The first run has this many, so that it ends soon on a slow path too.
const FEWEST: u64 = 60;
/// How often a measurement runs at most, while it finds out how many iterations fill its time.
const ATTEMPTS: usize = 3;

/// Runs `ucx_perftest`.
#[derive(Debug)]
pub struct Perftest {
    /// How many iterations fill the time, from earlier runs.
    iterations: HashMap<String, u64>,
    timeout: Duration,
}

impl Perftest {
    /// Looks for it. `None` if it is not installed.
    pub fn find() -> Option<Self> {
        let mut command = Command::new("ucx_perftest");
        command.arg("-h").stdout(Stdio::null()).stderr(Stdio::null()).stdin(Stdio::null());
        command.status().ok().map(|_| Self { iterations: HashMap::new(), timeout: Duration::ZERO })
    }

    /// Gives each run this much more time to start and to connect.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Measures active messages for about `time`: `mb_s` and `rate` one way, or else `p50_us` of a round trip. `env` chooses the
    /// transport.
    ///
    /// # Errors
    ///
    /// If it fails, or prints something unexpected.
    pub fn measure(
        &mut self,
        env: &[(String, String)],
        one_way: bool,
        size: usize,
        time: Duration,
        cpus: Cpus,
    ) -> Result<Figures, String> {
        self.measure_against(env, one_way, size, time, cpus.client, || {
            let (port, server) = Self::serve(Ipv4Addr::UNSPECIFIED.into(), |address| {
                let mut command = Self::command(env, address);
                command.args(["-c", &cpus.server.to_string()]);
                command
            })?;
            Ok(((Ipv4Addr::LOCALHOST, port).into(), Some(server)))
        })
    }

    /// As [`Self::measure`], from `cpu` and against the servers that `serve` starts, one for each run. It returns a server's address,
    /// and its process if that is on this host.
    ///
    /// # Errors
    ///
    /// As [`Self::measure`], and those of `serve`.
    pub fn measure_against(
        &mut self,
        env: &[(String, String)],
        one_way: bool,
        size: usize,
        time: Duration,
        cpu: usize,
        mut serve: impl FnMut() -> Result<(SocketAddr, Option<Worker>), String>,
    ) -> Result<Figures, String> {
        let iterations = self.iterations.entry(format!("{env:?} {one_way} {size}")).or_insert(FEWEST);
        let mut attempts = 1..ATTEMPTS;
        let found = loop {
            let (address, _server) = serve()?;
            let mut client = Self::command(env, address);
            client.args(["-t", if one_way { "ucp_am_bw" } else { "ucp_am_lat" }, "-c", &cpu.to_string()]);
            client.args([&address.ip().to_string(), "-s", &size.to_string(), "-n", &iterations.to_string()]);
            let found = run(client.args(["-w", &(*iterations / 4).max(10).to_string()]), time * 2 + self.timeout)?;
            // It reports the time of one message: half a round trip.
            let seconds = found.overall_us / 1e6 * if one_way { 1.0 } else { 2.0 };
            let fitting = ((time.as_secs_f64() / seconds.max(1e-8)) as u64).clamp(FEWEST, 20_000_000);
            if std::mem::replace(iterations, fitting) >= fitting / 2 || attempts.next().is_none() {
                break found;
            }
        };
        let figure = |name: &str, value: f64| (name.to_owned(), value);
        Ok(if one_way {
            Figures::from([figure("mb_s", found.mb_s), figure("rate", found.rate)])
        } else {
            Figures::from([figure("p50_us", found.median_us * 2.0)])
        })
    }

    /// The command of a server for the port and the family of `address`. A server takes the test, its size and its length from the
    /// first client that connects, on any interface, and ends after it.
    pub fn command(env: &[(String, String)], address: SocketAddr) -> Command {
        let mut command = Command::new("ucx_perftest");
        // -e: with peer failure handling, as ucrpc. -f: only the final figures.
        command.args(["-e", "-f", "-p", &address.port().to_string()]).args(address.is_ipv6().then_some("-6"));
        for name in SETTINGS.into_iter().filter(|name| std::env::var_os(name).is_none()) {
            command.envs(ucrpc_transport::ucx_default(name).map(|value| (name, value)));
        }
        command.envs(env.iter().cloned());
        command
    }

    /// Starts the server that `command` makes for a free port of `ip`, and waits until it listens there.
    ///
    /// # Errors
    ///
    /// If it does not.
    pub fn serve(ip: IpAddr, command: impl FnOnce(SocketAddr) -> Command) -> Result<(u16, Worker), String> {
        let address = TcpListener::bind((ip, 0)).and_then(|it| it.local_addr()).map_err(|error| error.to_string())?;
        let server = Worker::start(&mut command(address))?;
        wait_for(address).map(|()| (address.port(), server))
    }
}

#[derive(Debug, PartialEq)]
struct Found {
    median_us: f64,
    overall_us: f64,
    mb_s: f64,
    rate: f64,
}

fn run(client: &mut Command, time: Duration) -> Result<Found, String> {
    let (mut client, mut logged) = (Worker::start(client)?, None);
    loop {
        // UCX logs its errors to stdout.
        let line = client.line(time).map_err(|error| format!("ucx_perftest: {}", logged.take().unwrap_or(error)))?;
        if let Some((_, error)) = line.split_once(" ERROR ") {
            logged.get_or_insert_with(|| error.trim().to_owned());
        } else if let Some(found) = parse(&line) {
            return Ok(found);
        }
    }
}

/// Waits until something listens at the port, on all interfaces. It must not connect: the server takes only one client.
fn wait_for(address: SocketAddr) -> Result<(), String> {
    let (table, any) =
        if address.is_ipv6() { ("/proc/net/tcp6", "0".repeat(32)) } else { ("/proc/net/tcp", "0".repeat(8)) };
    let wanted = format!(":{:04X} {any}:0000 0A", address.port());
    for _ in 0..3000 {
        if std::fs::read_to_string(table).unwrap_or_default().contains(&wanted) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(3));
    }
    Err("ucx_perftest does not listen".to_owned())
}

/// Reads the line of the final figures: iterations, percentile, average and overall time of one message (us), average and overall
/// bandwidth (2^20 bytes per second), average and overall rate.
fn parse(line: &str) -> Option<Found> {
    let found: Vec<f64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [_, median_us, _, overall_us, _, bandwidth, _, rate] = found[..] else { return None };
    Some(Found { median_us, overall_us, mb_s: bandwidth * 1.048_576, rate })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_final_figures_are_read_and_other_lines_are_not() {
        let line =
            "Final:                  2000      0.560     0.571     0.580      106.9      100.0     1751313     1724137";
        let expected = Found { median_us: 0.560, overall_us: 0.580, mb_s: 100.0 * 1.048_576, rate: 1_724_137.0 };
        assert_eq!(parse(line), Some(expected));
        assert_eq!(parse("| API:          protocol layer                               |"), None);
        assert_eq!(parse(""), None);
    }
}
