//! The tokens that a server has offered, and the check of a connection that shows one.
//!
//! A main connection has at most one token at a time, which ends with it. So a client cannot collect them.

use std::collections::HashMap;
use std::mem::discriminant;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::flows::is_marked;
use ucrpc_transport::__private::flows::sides::{Control, Token};
use ucrpc_transport::{__private::Mutex, Certificate, Connection, ConnectionInfo, Dispatcher};

use super::control::of_frame;
use super::dispatchers::SideDispatchers;
use crate::alarm::until;

/// How long a connection that has opened may take to show its token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a token stands for.
pub(super) trait MainConnection: Send + Sync {
    fn info(&self) -> Option<&ConnectionInfo>;

    /// Takes the connection that has shown `token`. Returns false if that is not on offer any more.
    fn adopt(&self, token: &Token, connection: Connection) -> bool;
}

pub(crate) struct Tokens {
    /// `None` if side connections stay on the dispatchers of the main ones.
    pub(crate) dispatchers: Option<Arc<SideDispatchers>>,
    /// The server is concurrent.
    pub(crate) takes_calls: bool,
    /// Its hash function has a secret key, so the time of a lookup says nothing about the tokens.
    offered: Mutex<HashMap<Token, Weak<dyn MainConnection>>>,
    /// The side connections that are open.
    pub(super) open: AtomicU64,
    /// Connections that came as side connections and did not join.
    refused: AtomicU64,
}

impl Tokens {
    pub(crate) fn new(dispatchers: Option<Arc<SideDispatchers>>, takes_calls: bool) -> Arc<Self> {
        Arc::new(Self {
            dispatchers,
            takes_calls,
            offered: Mutex::default(),
            open: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        })
    }

    /// Returns true if a new connection has come as a side connection.
    pub(crate) fn expects_token(&self, connection: &Connection) -> bool {
        match &self.dispatchers {
            Some(own) => own.contains(&connection.dispatcher()),
            None => is_marked(&connection.sender()),
        }
    }

    pub(crate) fn open(&self) -> u64 {
        self.open.load(Relaxed)
    }

    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Makes a token for `main`. `None` if the system has no random numbers.
    pub(super) fn issue(&self, main: Weak<dyn MainConnection>) -> Option<Token> {
        let mut token = Token::default();
        getrandom::fill(&mut token).ok()?;
        self.offered.lock().insert(token, main);
        Some(token)
    }

    pub(super) fn revoke(&self, token: &Token) {
        self.offered.lock().remove(token);
    }

    /// Gives a new side connection to the main connection that its token names, or closes it. It uses the timers of `on`.
    pub(crate) async fn admit(self: Arc<Self>, mut connection: Connection, on: Dispatcher) {
        let first = until(&on, Some(Instant::now() + TOKEN_TIMEOUT), connection.recv()).await;
        let sender = connection.sender();
        let token = first.and_then(|frame| of_frame(&frame.ok()?));
        let joined = match token {
            Some(Control::Join(token)) => self.join(&token, connection),
            _ => Err("it has shown no token"),
        };
        if let Err(reason) = joined {
            log!(debug, peer = sender.info().map(ConnectionInfo::remote), reason, "a side connection is refused");
            self.refused.fetch_add(1, Relaxed);
            sender.abort();
        }
    }

    fn join(&self, token: &Token, connection: Connection) -> Result<(), &'static str> {
        const UNKNOWN: &str = "its token is not from this server, or was used before";
        let main = self.offered.lock().get(token).and_then(Weak::upgrade).ok_or(UNKNOWN)?;
        if !main.info().zip(connection.info()).is_some_and(|(main, side)| is_same_peer(main, side)) {
            return Err("its address, process, certificate or transport is not that of the main connection");
        }
        if main.adopt(token, connection) { Ok(()) } else { Err(UNKNOWN) }
    }
}

/// A side connection on a slower transport would be no gain, so that must be the same too.
fn is_same_peer(main: &ConnectionInfo, side: &ConnectionInfo) -> bool {
    let host = |info: &ConnectionInfo| info.peer.map(|address| address.ip());
    discriminant(&main.transport) == discriminant(&side.transport)
        && host(main) == host(side)
        && main.process == side.process
        && main.tls.is_some() == side.tls.is_some()
        && match (certificate(main), certificate(side)) {
            (Some(main), Some(side)) => main == side || is_renewal(main, side),
            (main, side) => main == side,
        }
}

fn certificate(info: &ConnectionInfo) -> Option<&Certificate> {
    info.tls.as_ref()?.certificate.as_ref()
}

/// Returns true if two verified certificates have the same names. Without a name, nothing says that they have one owner.
fn is_renewal(old: &Certificate, new: &Certificate) -> bool {
    let has_name = !old.dns_names.is_empty() || !old.uris.is_empty() || old.common_name.is_some();
    has_name && old.dns_names == new.dns_names && old.uris == new.uris && old.common_name == new.common_name
}
