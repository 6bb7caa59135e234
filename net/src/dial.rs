//! Connects to servers. Those that do not use this crate do not answer our hello, so clients connect again without one.

use std::{
    io,
    time::{Duration, Instant},
};

use ucrpc_transport::{
    __private::Mutex, Address, Connection, ConnectionConfig, Dispatcher, Error, ErrorKind, HostPort,
};

use crate::dispatchers;

/// How long connecting may take. The kernel would try for two minutes.
const CONNECT: Duration = Duration::from_secs(60);

/// How long a server may take to begin its answer to the hello.
const ANSWER: Duration = Duration::from_secs(2);

/// How long to connect to a server without a hello before it is asked again: somebody may have updated it.
const AGAIN: Duration = Duration::from_secs(60);

/// How many servers to remember.
const MOST: usize = 1024;

static KNOWN: Mutex<Vec<(HostPort, Instant)>> = Mutex::new(Vec::new());

/// Connects to a server, which may be any program if the address does not say more.
pub(crate) async fn connect(address: &Address, config: ConnectionConfig) -> io::Result<Connection> {
    let address = address.clone().with_override()?;
    let Address::Auto(at) = &address else { return dial(&address, config).await };
    if !is_known(at) {
        let begun = Instant::now();
        match dial(&address, config.clone()).await {
            Err(error)
                if begun.elapsed() < CONNECT
                    && error.get_ref().and_then(|error| error.downcast_ref()).is_some_and(explains) => {}
            result => return result,
        }
    }
    let connection = dial(&Address::Tcp(at.clone()), config).await?;
    remember(at);
    Ok(connection)
}

async fn dial(address: &Address, config: ConnectionConfig) -> io::Result<Connection> {
    let config = config.connect_timeout(CONNECT).answer_timeout(ANSWER);
    let connecting = match Dispatcher::current() {
        Some(here) => here.connect(address, config),
        None => dispatchers()?.connect(address, config),
    };
    Ok(connecting.await?)
}

/// Returns true if the server may not know the hello: it was silent, hung up, or answered something else.
fn explains(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::Reset | ErrorKind::Protocol)
}

fn is_known(at: &HostPort) -> bool {
    let mut known = KNOWN.lock();
    known.retain(|(_, since)| since.elapsed() < AGAIN);
    known.iter().any(|(server, _)| server == at)
}

fn remember(at: &HostPort) {
    if !is_known(at) {
        let mut known = KNOWN.lock();
        if known.len() >= MOST {
            known.remove(0);
        }
        known.push((at.clone(), Instant::now()));
    }
}
