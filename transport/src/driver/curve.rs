//! Listeners for `ucx+cm://`, and the connection requests that they receive.

use std::{
    net::SocketAddr,
    sync::{Arc, mpsc},
    time::Duration,
};

use crate::{
    Error, ErrorKind, Result,
    config::Lanes,
    driver::{conn::State, core::Core, current, listening::Listening},
    event::poller::Key,
    link::{io::Demand, ucx::workers::ManagedWorker},
    proto::negotiate,
    shared::{
        command::Command,
        dispatcher,
        listener::{CmListen, ListenReply, ListenSocket, ListenerShared},
    },
    ucx::{ConnRequest, WorkerId},
};

/// How long `listen` waits for the dispatcher, which must make the listener on its own thread.
const LISTEN_PATIENCE: Duration = Duration::from_secs(10);

/// How many endpoints may exist above the limit of connections. They are made only to be closed again, which tells
/// their clients at once.
const MAX_TURNED_AWAY: usize = 1024;

/// Makes a listener on its dispatcher's thread, and waits for it.
pub(crate) fn listen(home: &Arc<dispatcher::Shared>, ask: CmListen) -> Result<Arc<ListenerShared>> {
    let ask = match current::on_own_thread(home.id, ask, |core, ask| core.listen_cm(ask)) {
        Ok(result) => return result,
        Err(ask) => ask,
    };
    let (reply, answer) = mpsc::sync_channel(1);
    home.command(Command::ListenCm { ask: Box::new(ask), reply });
    match answer.recv_timeout(LISTEN_PATIENCE) {
        Ok(result) => result,
        Err(mpsc::RecvTimeoutError::Disconnected) => Err(Error::new(ErrorKind::Stopped, "the dispatcher has stopped")),
        Err(mpsc::RecvTimeoutError::Timeout) => {
            Err(Error::new(ErrorKind::TimedOut, "the listener's dispatcher does not run, or is blocked by a task"))
        }
    }
}

impl Core {
    /// Makes a UCX listener for another thread. The dispatcher goes on while UCX starts.
    pub(crate) fn listen_cm_when_started(&mut self, ask: Box<CmListen>, reply: ListenReply) {
        if self.io.worker_for_new(Lanes::All, Demand::Listener).is_pending() {
            return self.unstarted.push((ask, reply));
        }
        if let Err(mpsc::SendError(Ok(late))) = reply.send(self.listen_cm(*ask)) {
            self.unlisten(&late);
        }
    }

    /// Makes a UCX listener.
    pub(crate) fn listen_cm(&mut self, ask: CmListen) -> Result<Arc<ListenerShared>> {
        let CmListen { address, at, config, places, placement } = ask;
        let worker = self.io.worker(Lanes::All).map_err(|reason| negotiate::no_ucx(&reason))?;
        // If the address does not belong to this machine, UCX reports a reset.
        let listener = worker.listen_cm(at).map_err(|error| {
            let kind = if error.kind() == ErrorKind::Reset { ErrorKind::System } else { error.kind() };
            let wrapped = Error::new(kind, format!("{at}: {}", error.text()));
            error.ucx_status().map_or(wrapped.clone(), |status| wrapped.with_ucx(status))
        })?;
        let bound = address.with_socket_addr(listener.addr());
        let shared = ListenerShared::new(bound, None, config, places, placement);
        self.listeners.insert(Listening::new(shared.clone(), ListenSocket::Cm(listener)));
        self.io.shared.counters.listeners.set(self.listeners.len() as u64);
        Ok(shared)
    }

    /// Moves the listeners of a retired worker to the worker for new connections. Clients that connect in between are
    /// refused. If there is no new worker, the listeners stay: UCX's connection manager does not use shared memory.
    pub(crate) fn move_listeners(&mut self, from: WorkerId) {
        // Accept the waiting requests first. UCX 1.13 with assertions aborts if one worker rejects a request while
        // another one exists.
        self.take_events();
        let is_of = |listening: &Listening| listening.cm().is_some_and(|cm| cm.worker() == from);
        let moving: Vec<Key> =
            self.listeners.keys().into_iter().filter(|key| self.listeners.get(*key).is_some_and(is_of)).collect();
        // Make the new worker first. That takes milliseconds, in which nobody would be listening.
        if moving.is_empty() || self.io.worker(Lanes::All).is_err() {
            return;
        }
        for key in moving {
            let Some(listening) = self.listeners.get_mut(key) else { continue };
            let ListenSocket::Cm(old) = std::mem::replace(&mut listening.socket, ListenSocket::Mem) else { continue };
            let at = old.addr();
            if let Some(engine) = self.io.engine(from) {
                engine.worker.close_listener(old);
            }
            let made = self
                .io
                .worker(Lanes::All)
                .map_err(|reason| negotiate::no_ucx(&reason))
                .and_then(|worker| worker.listen_cm(at));
            match made {
                Ok(listener) => listening.socket = ListenSocket::Cm(listener),
                Err(error) => self.end_listener(key, error),
            }
        }
    }

    /// Handles a connection request. The connection stays on this dispatcher, because only the listening worker can
    /// make its endpoint.
    pub(crate) fn on_cm_request(
        &mut self,
        worker: WorkerId,
        listener: usize,
        request: ConnRequest,
        client: Option<SocketAddr>,
    ) {
        let mut listening = self.listeners.keys().into_iter().filter_map(|key| self.listeners.get(key));
        let shared = listening.find_map(|l| {
            l.cm().filter(|cm| (cm.worker(), cm.index()) == (worker, listener)).map(|_| l.shared().clone())
        });
        // Dropping the request rejects it.
        let Some(shared) = shared else { return };
        if shared.is_full() || self.is_full() {
            return self.turn_away(worker, request);
        }
        shared.handshake_begins();
        let Some(engine) = self.io.engine(worker) else { return shared.handshake_over() };
        let ep = match engine.worker.accept_cm(request) {
            Ok(ep) => ep,
            Err(error) => {
                log!(info, %error, ?client, "a connection request failed");
                self.io.shared.counters.handshakes_failed.add(1);
                return shared.handshake_over();
            }
        };
        let key = self.new_accepted(&shared);
        self.io.own_endpoint(ep, key, None);
        if let Some(conn) = self.conns.get_mut(key)
            && let State::Opening(opening) = &mut conn.state
        {
            opening.accept_cm(ep, client);
        }
        self.settle(key, Ok(()));
    }

    /// Turns a client away for lack of room, by accepting the request and closing the connection. UCX before 1.18
    /// can abort if it rejects a request and the descriptor is reused at once.
    fn turn_away(&mut self, worker: WorkerId, request: ConnRequest) {
        self.io.shared.counters.accept_pauses.add(1);
        let most = self.io.shared.config.max_connections.saturating_add(MAX_TURNED_AWAY);
        let Some(ManagedWorker { worker, .. }) = self.io.engine(worker) else { return };
        if worker.inflight().endpoints >= most {
            return worker.reject_cm(request);
        }
        match worker.accept_cm(request) {
            Ok(ep) => worker.close(ep),
            Err(error) => log!(debug, %error, "a connection request failed"),
        }
    }
}
