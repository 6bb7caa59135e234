//! Connects to servers. A client sends its hello only where the program has asked for that, because any other server takes it for data.
//! If the server does not answer the hello, the client connects again without one.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use ucrpc_transport::{
    __private::{Mutex, has_rdma},
    Address, Connection, ConnectionConfig, Dispatcher, Error, ErrorKind, HostPort, log,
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

/// What to dial for an address that the program has given without a scheme.
pub(crate) fn bare(address: Address) -> Address {
    static HAS_LOOKED: AtomicBool = AtomicBool::new(false);
    let is_chosen = std::env::var_os("UCRPC_TRANSPORT").is_some_and(|transport| !transport.is_empty());
    match address {
        Address::Auto(at) if !is_chosen => {
            if !HAS_LOOKED.swap(true, Ordering::Relaxed) && has_rdma() {
                log!(
                    warn,
                    server = %at,
                    "an address without a scheme stays on TCP: for RDMA to a server that uses ucrpc-net, write auto://{at}, \
                     or set UCRPC_TRANSPORT=auto"
                );
            }
            Address::Tcp(at)
        }
        address => address,
    }
}

/// Connects to a server, which may be any program if the address does not say more.
pub(crate) async fn connect(address: &Address, config: ConnectionConfig) -> io::Result<Connection> {
    let address = address.clone().with_override()?;
    let Address::Auto(at) = &address else { return dial(&address, config.answer_timeout(ANSWER)).await };
    if !is_known(at) {
        let begun = Instant::now();
        match dial(&address, config.clone().answer_timeout(ANSWER)).await {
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

/// Makes one attempt.
pub(crate) async fn dial(address: &Address, config: ConnectionConfig) -> io::Result<Connection> {
    let config = config.connect_timeout(CONNECT);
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
