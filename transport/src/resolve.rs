//! Looks up host names, on a thread that may block.

use std::{
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Instant,
};

use crate::{
    Address, Error, ErrorKind, Result,
    address::HostPort,
    blocking::BlockingPool,
    error::ErrorExt,
    memory::per_process::PerProcess,
    shared::{command::Command, connection::DriverHalf, dispatcher},
};

/// How many names this process looks up at once. Each blocks a thread until the name service answers. The others wait for their
/// turn.
const MAX_LOOKUPS: usize = 64;

static LOOKUPS: PerProcess<BlockingPool> = PerProcess::new(pool);

/// The system knows the name `localhost`, so it need not wait for a name server that others ask.
static LOCAL_LOOKUPS: PerProcess<BlockingPool> = PerProcess::new(pool);

fn pool() -> BlockingPool {
    BlockingPool::on_demand("ucrpc-resolve", MAX_LOOKUPS)
}

/// Looks up a name on this thread.
pub(crate) fn now(hp: &HostPort) -> Result<Vec<SocketAddr>> {
    if let Some(literal) = hp.literal() {
        return Ok(vec![literal]);
    }
    let unreachable = |text| Error::new(ErrorKind::Unreachable, text);
    let found: Vec<_> = (hp.host.as_str(), hp.port)
        .to_socket_addrs()
        .map_err(|e| unreachable(format!("cannot look up {}: {e}", hp.host)))?
        .collect();
    if found.is_empty() { Err(unreachable(format!("{} has no address", hp.host))) } else { Ok(found) }
}

/// Looks up the name, if the address has one, and then tells the dispatcher to connect.
pub(crate) fn connect(dispatcher: &Arc<dispatcher::Shared>, address: Address, half: DriverHalf) {
    let address = match address.with_override() {
        Ok(address) => address,
        Err(error) => return half.shared.finish(error),
    };
    let Some(hp) = address.host_port().cloned() else {
        return dispatcher.command(Command::Connect { half: Box::new(half), address, resolved: Vec::new() });
    };
    if let Some(literal) = hp.literal() {
        return dispatcher.command(Command::Connect { half: Box::new(half), address, resolved: vec![literal] });
    }

    *half.shared.step.lock() = "waiting for the name server";
    let until = Instant::now().checked_add(half.config.connect_timeout);
    let pool = if hp.host == "localhost" { &LOCAL_LOOKUPS } else { &LOOKUPS };
    let connection = half.shared.clone();
    let dispatcher = dispatcher.clone();

    let spawned = pool.get().spawn(move || {
        if until.is_some_and(|until| Instant::now() >= until) {
            return half
                .shared
                .finish(Error::timed_out("waiting for other name look-ups", half.config.connect_timeout));
        }
        match now(&hp) {
            Ok(resolved) => dispatcher.command(Command::Connect { half: Box::new(half), address, resolved }),
            Err(error) => half.shared.finish(error),
        }
    });
    if let Err(refused) = spawned {
        connection.finish(Error::from_io("thread for the name look-up", &refused.error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConnectionConfig, Dispatcher, DispatcherConfig, ListenConfig};

    #[test]
    fn a_look_up_waits_for_its_turn_and_localhost_does_not() {
        let dispatcher = Dispatcher::spawn(DispatcherConfig::default().ucx(false)).unwrap();
        let listener = dispatcher.listen("tcp://127.0.0.1:0", ListenConfig::default()).unwrap();
        let port = listener.local_address().host_port().unwrap().port;
        let connect = |host: &str| dispatcher.connect(&*format!("tcp://{host}:{port}"), ConnectionConfig::default());
        // As if so many threads were waiting for a name server.
        let answer = Arc::new(std::sync::Barrier::new(MAX_LOOKUPS + 1));
        for answer in std::iter::repeat_n(answer.clone(), MAX_LOOKUPS) {
            LOOKUPS.get().spawn(move || _ = answer.wait()).unwrap();
        }

        let waiting = connect("no-such-name.invalid");
        connect("localhost").blocking().unwrap();

        answer.wait();
        assert_eq!(waiting.blocking().unwrap_err().kind(), ErrorKind::Unreachable);
        drop(listener);
        dispatcher.shutdown();
    }
}
