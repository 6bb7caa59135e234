//! Looks up host names, on a thread that may block.

use std::{
    collections::VecDeque,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, MutexGuard},
    time::Instant,
};

use crate::{
    Address, Error, ErrorKind, Result,
    address::HostPort,
    lock::Mutex,
    memory::per_process::PerProcess,
    shared::{command::Command, connection::DriverHalf, dispatcher},
};

/// How many names this process looks up at once. Each blocks a thread until the name service answers. The others wait for their
/// turn.
const MAX_LOOKUPS: usize = 64;

/// A connection that needs the address of a name.
struct Lookup {
    host: HostPort,
    address: Address,
    half: DriverHalf,
    dispatcher: Arc<dispatcher::Shared>,
    /// When the connection has failed if its turn has not come.
    until: Option<Instant>,
}

/// The look-ups of a process.
#[derive(Default)]
struct Lookups {
    threads: usize,
    waiting: VecDeque<Lookup>,
}

fn lookups() -> MutexGuard<'static, Lookups> {
    static LOOKUPS: PerProcess<Mutex<Lookups>> = PerProcess::new(Mutex::default);
    LOOKUPS.get().lock()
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
    let lookup = Lookup { host: hp, address, half, dispatcher: dispatcher.clone(), until };
    // The system knows this name, so it need not wait for a name server that others ask.
    let is_local = lookup.host.host == "localhost";
    {
        let mut lookups = lookups();
        if lookups.threads >= MAX_LOOKUPS && !is_local {
            return lookups.waiting.push_back(lookup);
        }
        lookups.threads += 1;
        lookups.waiting.push_front(lookup);
    }
    if let Err(error) = std::thread::Builder::new().name("ucrpc-resolve".to_owned()).spawn(work) {
        let mut lookups = lookups();
        lookups.threads -= 1;
        // Another thread takes it, if there is one.
        let left = if lookups.threads == 0 { std::mem::take(&mut lookups.waiting) } else { VecDeque::new() };
        drop(lookups);
        left.into_iter().for_each(|lookup| {
            lookup.half.shared.finish(Error::from_io("thread for the name look-up", &error));
        });
    }
}

/// Looks up names until none is waiting, or there are enough other threads.
fn work() {
    let mut is_first = true;
    loop {
        let next = {
            let mut lookups = lookups();
            let goes_on = std::mem::take(&mut is_first) || lookups.threads <= MAX_LOOKUPS;
            let next = if goes_on { lookups.waiting.pop_front() } else { None };
            lookups.threads -= usize::from(next.is_none());
            next
        };
        let Some(Lookup { host, address, half, dispatcher, until }) = next else { return };
        if until.is_some_and(|until| Instant::now() >= until) {
            half.shared.finish(Error::timed_out("waiting for other name look-ups", half.config.connect_timeout));
            continue;
        }
        match now(&host) {
            Ok(resolved) => dispatcher.command(Command::Connect { half: Box::new(half), address, resolved }),
            Err(error) => half.shared.finish(error),
        }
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
        lookups().threads += MAX_LOOKUPS;
        let waiting = connect("no-such-name.invalid");
        connect("localhost").blocking().unwrap();
        assert_eq!(lookups().waiting.len(), 1);
        // One of them gets its answer.
        lookups().threads -= MAX_LOOKUPS - 1;
        work();
        assert_eq!(waiting.blocking().unwrap_err().kind(), ErrorKind::Unreachable);
        assert_eq!(lookups().threads, 0);
        drop(listener);
        dispatcher.shutdown();
    }
}
