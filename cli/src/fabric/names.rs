//! Finds the addresses of the agents that the user has named.

use std::{collections::BTreeSet, fs::File, io::Read, time::Duration};

use futures_util::future::join_all;
use ucrpc::transport::__private::Locator;
use ucrpc::{
    cluster::{Endpoint, MAX_LIST, MAX_SERVERS, parse_list},
    transport::{Address, ClusterKey},
};

use super::{hostfile, remote::Remote};
use crate::{
    exit::{Exit, Failure},
    servers,
};

/// Where agents listen, unless the user chooses.
const PORT: u16 = 7472;
/// MPICH writes `HOST:PROCESSES`. A number below this may be such a count.
const FIRST_USER_PORT: u16 = 1024;

const HINT: &str = "write list://node1,node2:7472, or file:///PATH with one HOST or HOST:PORT on each line";

/// The hosts and ports that a name stands for.
pub(super) async fn resolve(name: &str, key: &ClusterKey, timeout: Duration) -> Result<Vec<String>, Failure> {
    let parts = Locator::split(name.trim()).map(|it| (it.written_scheme, it.rest));
    let servers = match parts {
        Some(("file", path)) => {
            let text = read(path)?;
            written(path, hostfile::lines(&text).map_err(|error| typo(path, &error))?.into_iter())?
        }
        Some(("list", list)) => written("the list of agents", hostfile::items(list))?,
        _ => look_up(name, timeout).await?,
    };

    // A host that is skipped here would go untested without a finding.
    if servers::typos() > 0 {
        return Err(Failure::usage("the list of agents has a typo").hint(HINT));
    }
    if servers.is_empty() {
        return Err(Failure::new(Exit::Unreachable, "cannot find the agents: the list has no host"));
    }

    let mut addresses = BTreeSet::new();
    for server in &servers {
        let at = server.address.host_port();
        let at = at.ok_or_else(|| Failure::usage(format!("{} has no host and port", server.address)))?;
        if server.tag.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
            return Err(Failure::usage(format!("the entry for {at} has a second address")).hint(HINT));
        }
        addresses.insert((at.to_string(), at.port));
    }

    let is_file = matches!(parts, Some(("file", _)));
    let settle = async |(address, port): (String, u16)| {
        if !is_file || port >= FIRST_USER_PORT || has_agent(&address, key, timeout).await {
            return address;
        }
        format!("{}:{PORT}", address.rsplit_once(':').unwrap_or_default().0)
    };
    let addresses: BTreeSet<String> = join_all(addresses.into_iter().map(settle)).await.into_iter().collect();
    Ok(addresses.into_iter().collect())
}

fn read(path: &str) -> Result<String, Failure> {
    let failed = |why: String| Failure::new(Exit::Unreachable, format!("cannot find the agents: {path}: {why}"));
    let mut bytes = Vec::new();
    let result = File::open(path).and_then(|file| file.take(MAX_LIST as u64 + 1).read_to_end(&mut bytes));
    if result.map_err(|error| failed(error.to_string()))? > MAX_LIST {
        return Err(failed(format!("the list has more than {MAX_LIST} bytes")));
    }
    String::from_utf8(bytes).map_err(|_| Failure::usage(format!("{path} is not text in UTF-8: save it as UTF-8")))
}

fn typo(list: &str, text: &str) -> Failure {
    Failure::usage(format!("{list} has a typo: {text}")).hint(HINT)
}

/// Reads the `lines` that a person wrote. Errors call them `list`.
fn written<'a>(list: &str, lines: impl Iterator<Item = &'a str>) -> Result<Vec<Endpoint>, Failure> {
    // MPI's files repeat a host for each process.
    let mut entries = BTreeSet::new();
    for line in lines {
        for entry in hostfile::entries(line, PORT).map_err(|error| typo(list, &error))? {
            entry.parse::<Endpoint>().map_err(|error| typo(list, &format!("{}: {error}", line.trim())))?;
            entries.insert(entry);
        }
        if entries.len() > MAX_SERVERS {
            return Err(Failure::usage(format!("the list has more than {MAX_SERVERS} hosts")));
        }
    }

    for value in entries.iter().filter_map(|entry| hostfile::doubtful_value(entry)).collect::<BTreeSet<_>>() {
        eprintln!("note: {value:?} is read as a tag's value: if it is a host, give it a line of its own");
    }

    let mut servers =
        parse_list(Vec::from_iter(entries).join("\n").as_bytes()).map_err(|error| typo(list, &error.to_string()))?;
    servers.retain(|server| server.weight > 0);
    Ok(servers)
}

async fn look_up(name: &str, timeout: Duration) -> Result<Vec<Endpoint>, Failure> {
    let builder = ucrpc_names::cluster(name).map_err(|error| Failure::usage(error.to_string()).hint(HINT))?;
    let channel =
        builder.timeout(timeout).connect_lazy().map_err(|error| Failure::usage(error.to_string()).hint(HINT))?;
    let parts = channel.all().parts().await;
    let parts = parts
        .map_err(|status| Failure::new(Exit::Unreachable, format!("cannot find the agents: {}", status.message())))?;
    Ok(parts.iter().filter_map(|part| part.server()).cloned().collect())
}

async fn has_agent(address: &str, key: &ClusterKey, timeout: Duration) -> bool {
    let Ok(remote) = Remote::connect(address, key, timeout).await else { return false };
    remote.agent_id().await.is_ok()
}

/// Returns true if this address means the caller's own host, whoever the caller is.
pub(super) fn is_loopback(address: &str) -> bool {
    let Some(at) = address.parse::<Address>().ok().and_then(|it| it.host_port().cloned()) else { return false };
    at.host == "localhost" || at.literal().is_some_and(|at| at.ip().is_loopback() || at.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_is_not_taken_for_loopback_because_other_hosts_resolve_it_themselves() {
        assert!(["127.0.1.1:7472", "localhost:7472", "[::1]:7472", "0.0.0.0:7472"].into_iter().all(is_loopback));
        assert!(!["node1:7472", "10.0.0.1:7472"].into_iter().any(is_loopback));
    }
}
