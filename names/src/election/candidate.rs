//! The thread of a campaign. It keeps the candidate's key in etcd, finds out whether that is the first, and deletes it in the end.

#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use ucrpc_rpc::cluster::{ResolveError, Resolver};

use super::guard::Gate;
use super::term::{Confirmation, Phase, Term, now};
use crate::addresses::Addresses;
use crate::etcd::{self, Keys, Selection};
use crate::lease::{Lease, MAX_PERIOD};
use crate::retry::{MAX_PAUSE, Trouble};
use crate::service::{PATIENCE, Result, Service, WATCH};
use crate::watch;

/// The least time that a host gets for an answer, however short the lease is.
const MIN_PATIENCE: Duration = Duration::from_millis(500);

/// The pause after a step that has to be followed by another one.
const SOON: Duration = Duration::from_millis(20);

pub(super) struct Candidate {
    service: Service,
    /// It only says when to look. What it reports may be out of date.
    changes: Box<dyn Resolver>,
    key: Key,
}

impl Candidate {
    pub(super) fn new(name: &str, addresses: &Addresses, entry: &str, ttl: Duration, term: Arc<Term>) -> Result<Self> {
        let service = || Service::of_etcd(name, addresses.clone());
        Ok(Self {
            service: service()?,
            changes: Box::new(watch::resolver(name, service()?, Selection::Leader)),
            key: Key { value: entry.trim().to_owned(), ttl, lease: None, term },
        })
    }

    /// `gate` exists for as long as the application takes part in the election.
    pub(super) fn spawn(mut self, gate: Weak<Gate>) -> Result<()> {
        let term = self.key.term.clone();

        // The term must end on time while a request to etcd hangs.
        let timed = term.clone();
        spawn("ucrpc-term", move || timed.run_timer())?;

        let spawned = spawn("ucrpc-campaign", move || {
            self.campaign();
            self.withdraw(&gate);
        });
        spawned.inspect_err(|_| term.end())
    }

    /// Renews the lease, first as a standby and then as the leader.
    fn campaign(&mut self) {
        let term = self.key.term.clone();
        let waker = Waker::from(term.clone());
        let mut pause = Duration::ZERO;
        let mut is_failing = false;
        self.service.max_pause = self.key.period().min(MAX_PAUSE);

        while term.rest(pause) {
            while self.changes.poll_next(&mut Context::from_waker(&waker)).is_ready() {}

            // Neither a silent host nor a pause may use up the term.
            if term.phase() != Phase::Standby {
                self.service.base_patience = self.key.period().clamp(MIN_PATIENCE, PATIENCE);
                self.service.login_timeout = (self.key.ttl / 3).clamp(MIN_PATIENCE, WATCH);
                self.service.max_pause = self.key.period() / 4;
            }

            match at_any_host(&mut self.service, |service| self.key.step(service)) {
                Ok(next) => {
                    is_failing = false;
                    pause = next;
                }
                Err(failure) if failure.is_refusal && term.phase() == Phase::Standby => term.fail(failure.error),
                Err(Failure { error, pause: next, .. }) => {
                    if !is_failing {
                        log!(warn, %error, "a candidate cannot renew its lease in etcd, and keeps trying");
                    }
                    is_failing = true;
                    pause = next.min(self.service.max_pause);
                }
            }
        }
    }

    /// Deletes the key. That is worth repeating however long etcd is down, because it renews all leases when it returns.
    fn withdraw(self, gate: &Weak<Gate>) {
        let Self { mut service, changes, key: Key { lease, term, .. } } = self;
        drop(changes);
        term.drain();

        // The application may be waiting in order to exit, so a login gets less time than usual.
        service.login_timeout = 2 * PATIENCE;
        service.base_patience = PATIENCE;
        service.max_pause = MAX_PAUSE;
        let revoke = |service: &mut Service| lease.map_or(Ok(()), |lease| lease.revoke(service));
        while let Err(failure) = at_any_host(&mut service, revoke) {
            term.report_withdrawal(Err(failure.error));
            thread::sleep(failure.pause);
            if failure.is_refusal || gate.strong_count() == 0 {
                return;
            }
        }
        term.report_withdrawal(Ok(()));
    }
}

/// The candidate's key in etcd.
struct Key {
    value: String,
    ttl: Duration,
    lease: Option<Lease>,
    term: Arc<Term>,
}

impl Key {
    fn period(&self) -> Duration {
        (self.ttl / 5).min(MAX_PERIOD)
    }

    /// Renews the lease, reads the keys, and acts on them. Returns the time until the next step.
    fn step(&mut self, service: &mut Service) -> Result<Duration> {
        let is_standby = match self.term.phase() {
            Phase::Standby => true,
            Phase::Elected | Phase::Serving => false,
            Phase::Draining | Phase::Ended => return Ok(Duration::ZERO),
        };
        let lease = match self.lease {
            Some(lease) => lease,
            None => *self.lease.insert(Lease::grant(service, self.ttl)?),
        };

        let sent = now();
        let Some(renewal) = lease.renew(service)? else {
            log!(warn, is_standby, "a candidate's lease in etcd has expired or was revoked");
            self.lease = None;
            if !is_standby {
                self.term.end();
            }
            return Ok(SOON);
        };

        let key = etcd::key(service, &format!("/{:x}", lease.id));
        let (keys, header) = Keys::read(service)?;
        match keys.token_of_leader(&key) {
            // A renewal does not pass through raft, so a deposed leader of etcd may have answered it. The read is linearizable: if
            // it finds the same raft term, there was no newer leader.
            Some(_) if header.raft_term != renewal.header.raft_term => return Ok(SOON),
            Some(token) => self.term.confirm(Confirmation { token, sent, ttl: renewal.ttl() }),
            None if !is_standby => {
                log!(warn, "the leader's key was deleted from etcd, so its term ends");
                self.term.end();
            }
            None if !keys.contains(&key) => {
                lease.put(service, &key, &self.value)?;
                return Ok(SOON);
            }
            None => {}
        }

        Ok(self.period().saturating_sub(now() - sent))
    }
}

struct Failure {
    error: ResolveError,
    pause: Duration,
    /// All hosts have refused the login or the access, so waiting does not help.
    is_refusal: bool,
}

fn at_any_host<T>(service: &mut Service, mut act: impl FnMut(&mut Service) -> Result<T>) -> Result<T, Failure> {
    let mut is_refusal = true;
    let result = service.at_any_host(|service| {
        act(service).inspect_err(|error| {
            let text = error.to_string();
            let lacks_login = service.name.login.is_none() && text.contains("user name is empty");
            let is_refused = service.trouble.get() == Trouble::Refused || lacks_login;
            // A token may expire between the login and its first use.
            is_refusal &= is_refused && !text.contains("invalid auth token");
        })
    });
    result.map_err(|(error, pause)| Failure { error, pause, is_refusal })
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<()> {
    match thread::Builder::new().name(name.to_owned()).spawn(run) {
        Ok(_) => Ok(()),
        Err(error) => Err(ResolveError::new(format!("cannot start a thread for the campaign: {error}"))),
    }
}
