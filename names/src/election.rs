//! Elects one leader among several servers, through etcd.

mod candidate;
mod guard;
mod term;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ucrpc_rpc::cluster::ResolveError;

use self::candidate::Candidate;
pub use self::guard::FencingToken;
use self::guard::{Gate, Guarded};
use self::term::Term;
use crate::addresses::Addresses;
use crate::lease::whole_seconds;
use crate::registration::reachable;
use crate::service::Service;

/// The longest lease that etcd grants.
const MAX_TTL: Duration = Duration::from_secs(9_000_000_000);

/// One server's part in an election through etcd. `docs/cluster.md` in the repository is the guide.
///
/// ```no_run
/// # use std::time::Duration;
/// # use ucrpc_rpc::{Server, Service};
/// # async fn run(service: impl Service) -> Result<(), Box<dyn std::error::Error>> {
/// let mut election = ucrpc_names::Election::new("etcd://etcd1,etcd2,etcd3/metadata?leader", Duration::from_secs(10))?;
/// let server = Server::builder().service(election.guard(service)).listen("auto://0.0.0.0:8000").start()?;
/// loop {
///     let leadership = election.campaign("10.0.0.7:8000").await?;
///     // Load what the last leader has written, and then:
///     leadership.serve();
///     leadership.lost().await;
/// }
/// # }
/// ```
///
/// The keys are those of etcd's Go client and of `etcdctl elect`: each candidate has `PREFIX/LEASE_IN_HEX`, and the one with the
/// lowest creation revision leads. A campaign has up to three threads of its own, so a busy runtime delays no renewal, and the
/// futures work on any executor.
pub struct Election {
    /// It may have a password.
    name: String,
    /// They outlast a campaign, so that the next one can begin while DNS is down.
    addresses: Addresses,
    ttl: Duration,
    gate: Arc<Gate>,
}

impl Election {
    /// Prepares for the election under an `etcd://` name, with or without `?leader`. This does not contact etcd.
    ///
    /// `ttl` is the time to live of the lease, and so the time for which a dead leader has no successor. It is counted in whole
    /// seconds, and etcd raises it to 1.5 times its own election timeout. 10 s suit etcd's default settings.
    ///
    /// A candidate renews its lease after each fifth of it, and at least every 5 s. If etcd loses a member or elects a
    /// leader of its own, nothing changes as long as a renewal succeeds within the term, of which at least 70 % of the
    /// lease are left. Each request to a silent member costs up to 2 s of that. Clocks need not be synchronized, but
    /// their speeds must differ by less than 10 %.
    ///
    /// Every key below the prefix counts as a candidate. Once a foreign key is the oldest, no server can lead, and a
    /// warning names the key. To introduce authentication without an outage, add the login to all names first, and then
    /// enable it in etcd. If etcd demands client certificates, first replace those that have a common name (CN), because its
    /// gateway refuses them from then on.
    ///
    /// # Errors
    ///
    /// If the name has a mistake, its files for TLS cannot be used, or `ttl` is longer than etcd allows.
    pub fn new(name: &str, ttl: Duration) -> Result<Self, ResolveError> {
        let addresses = Addresses::default();
        Service::of_etcd(name, addresses.clone())?;
        if ttl > MAX_TTL {
            return Err(ResolveError::new(format!("etcd grants no lease of more than {MAX_TTL:?}")));
        }

        Ok(Self { name: name.to_owned(), addresses, ttl: whole_seconds(ttl), gate: Arc::default() })
    }

    /// Wraps a service, so that it runs only while this server leads and [serves](Leadership::serve).
    ///
    /// At other times, calls are refused with `ELOGOFF`, after the service's interceptors and before its handler. An admitted call
    /// has a [`FencingToken`]. When the term ends, handlers are dropped, and their calls and streams fail with `EAGAIN`.
    ///
    /// A handler that blocks cannot be dropped before its next `await`, but it gets no further message of its stream, and never reports
    /// success after the term. On a pool, its call fails at once. On a dispatcher, or below a wrapper that hides this service's
    /// interceptors, it fails when the handler returns.
    ///
    /// Tasks that a handler has spawned, and a `ByteStream` that outlives its call, are not ended. Give them [`Leadership::lost`].
    pub fn guard<S: ucrpc_rpc::Service>(&self, service: S) -> impl ucrpc_rpc::Service + use<S> {
        Guarded::new(service, self.gate.clone())
    }

    /// Enters the election, and waits until a linearizable read shows this server's key to be the first. `entry` is the key's value:
    /// the address at which clients reach the server, and perhaps a [tag](ucrpc_rpc::cluster::Endpoint).
    ///
    /// While etcd cannot be reached, this logs a warning and keeps trying. If the lease expires or the key is deleted during the
    /// wait, the server enters again behind the others. An earlier leadership from this `Election` resigns.
    ///
    /// # Errors
    ///
    /// If the entry has a mistake, all hosts of etcd refuse the login, the certificate's common name or the access to the keys,
    /// or no thread can be started.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the candidate in the background. [`Self::close`] waits for that.
    pub async fn campaign(&mut self, entry: &str) -> Result<Leadership, ResolveError> {
        reachable(entry)?;
        let term = Arc::new(Term::default());
        Candidate::new(&self.name, &self.addresses, entry, self.ttl, term.clone())?
            .spawn(Arc::downgrade(&self.gate))?;

        if let Some(earlier) = self.gate.replace(term.clone()) {
            earlier.resign();
        }

        // It exists during the wait, so that its destructor withdraws a campaign that is cancelled.
        let leadership = Leadership { term };
        leadership.term.elected().await?;
        Ok(leadership)
    }

    /// Leaves the election, and waits until etcd has deleted this server's key. A leader [resigns](Leadership::resign).
    ///
    /// Call this before the process exits, also on a standby. A key that is left behind holds up the other candidates until its
    /// lease expires.
    ///
    /// # Errors
    ///
    /// If no host of etcd deletes the key.
    pub async fn close(self) -> Result<(), ResolveError> {
        match self.gate.term() {
            Some(term) => Leadership { term }.resign().await,
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Election").field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

/// One term as the leader. Dropping it [resigns](Self::resign) in the background.
///
/// The term ends nine tenths of the lease after the last confirmed renewal was sent, by a clock that also counts suspension. It
/// also ends when the leader finds that its key is gone. A term that has ended never resumes.
#[derive(Debug)]
#[must_use = "dropping it resigns"]
pub struct Leadership {
    term: Arc<Term>,
}

impl Leadership {
    /// The fencing token, which is greater than that of every earlier term. It is the creation revision of the leader's key.
    ///
    /// Only the token protects your data in these cases, in which an old leader can act while its successor serves:
    ///
    /// - A handler is paused or blocks after the term was checked, or its write is delayed on the way to the store.
    /// - Somebody deletes the leader's key or revokes its lease, so that the successor starts at once. etcd itself can
    ///   revoke leases too early when its own leader has stalled, especially in releases from before 2024.
    /// - The leader's clock stands still, as it may in a virtual machine that is paused.
    pub fn token(&self) -> u64 {
        self.term.token()
    }

    /// Lets the [guarded](Election::guard) services admit calls for the rest of the term. Until then, clients wait, so a new leader
    /// can first fence its store and load its state.
    pub fn serve(&self) {
        self.term.serve();
    }

    /// Returns true if the term has ended. This reads the clock, so it is right even directly after a pause of the process.
    pub fn is_lost(&self) -> bool {
        self.term.has_ended()
    }

    /// A future that is ready when the term has ended, for any reason. It is cancel safe, and may outlive the leadership.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let term = self.term.clone();
        async move { term.ended().await }
    }

    /// Stops admitting calls, ends the streams, waits for the running handlers, and then deletes the key.
    ///
    /// The lease is not renewed any more, so calls that outlast the term are dropped. The successor starts at once, so stop the
    /// leader's other work before you resign.
    ///
    /// # Errors
    ///
    /// If no host of etcd deletes the key. The term has ended all the same, and the key goes with its lease at the latest.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the resignation goes on in the background.
    pub async fn resign(self) -> Result<(), ResolveError> {
        self.term.resign();
        self.term.withdrawn().await
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        self.term.resign();
    }
}
