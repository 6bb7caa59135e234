//! A caller that finds a group's leader and stays with it.

use std::collections::VecDeque;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use ucrpc::raw::call::RawResponse;
use ucrpc::raw::client::{RawCall, RawCaller};
use ucrpc::{Backoff, Channel, ChannelBuilder, Code, Deadline, RetryOn, RetryPolicy, Status};

use crate::redirect::HINT;

/// The timeout of a call that has none of its own. It is a channel's default.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The pauses between attempts, while an election runs.
const PAUSE: Backoff = Backoff { first: Duration::from_millis(2), max: Duration::from_millis(40), jitter: 0.5 };

/// After this long without an answer, another node is asked. That node has as long for its own answer.
const PROBE_AFTER: Duration = Duration::from_millis(150);

/// The most addresses that are remembered. Servers choose them, with their hints.
const MAX_NODES: usize = 256;

/// Opens a channel that leaves retries to its user. It reconnects quickly, because a node that has returned may be needed for a quorum.
pub(crate) fn open(builder: ChannelBuilder) -> Result<Channel, Status> {
    let reconnect = Backoff { first: Duration::from_millis(20), max: Duration::from_millis(200), jitter: 0.5 };
    Ok(builder.retry(RetryPolicy::default().on(RetryOn::Never)).reconnect(reconnect).connect_lazy()?)
}

/// Takes the place of a channel in a generated client, and sends each call to the leader of one raft group.
///
/// A node that is not the leader answers with [`not_leader`](crate::not_leader). The call then goes to the address in that answer, or to the
/// next node, until its deadline, which is 5 s by default. Later calls go to the leader at once.
///
/// If a call may have reached the leader and has no answer, it is repeated only if it is
/// [`repeatable`](ucrpc::raw::client::Call::repeatable). While such a call waits, the other nodes are asked every 150 ms, so a leader that
/// is frozen or cut off is left as soon as there is a new one. A leader that is only slow gets no call twice.
///
/// Calls need a tokio runtime with timers, and start when they are polled. Methods with streams are not supported. The buffer of
/// `receive_into` is used by the first attempt only. Clones share what they know.
#[derive(Clone)]
pub struct Leader {
    nodes: Arc<Nodes>,
    group: Arc<Group>,
}

type Dial = dyn Fn(&str) -> ChannelBuilder + Send + Sync;

struct Nodes {
    dial: Box<Dial>,
    /// Never empty.
    known: Mutex<VecDeque<Arc<Node>>>,
}

struct Node {
    address: String,
    channel: Channel,
}

struct Group {
    leader: Mutex<Arc<Node>>,
    /// The node that was asked last while the leader was silent. One call at a time asks, so a slow leader causes little traffic.
    probed: tokio::sync::Mutex<Arc<Node>>,
}

impl Nodes {
    fn get(&self, address: &str) -> Result<Arc<Node>, Status> {
        let mut known = self.known.lock().unwrap();
        if let Some(node) = known.iter().find(|node| node.address == address) {
            return Ok(node.clone());
        }
        let node = Arc::new(Node { address: address.to_owned(), channel: open((self.dial)(address))? });
        if known.len() == MAX_NODES {
            known.pop_front();
        }
        known.push_back(node.clone());
        Ok(node)
    }

    fn after(&self, node: &Arc<Node>) -> Arc<Node> {
        let known = self.known.lock().unwrap();
        known[known.iter().position(|other| Arc::ptr_eq(other, node)).map_or(0, |at| (at + 1) % known.len())].clone()
    }

    fn hinted(&self, status: &Status) -> Option<Arc<Node>> {
        self.get(status.metadata().get(HINT).filter(|address| !address.is_empty())?).ok()
    }
}

impl Leader {
    /// `addresses` are nodes of the group. `dial` returns the channel to an address, with TLS and credentials, and is also called for the
    /// addresses that nodes name. Its retries and its backoff are replaced.
    ///
    /// # Errors
    ///
    /// If there is no address, or one is malformed.
    pub fn new(
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
        dial: impl Fn(&str) -> ChannelBuilder + Send + Sync + 'static,
    ) -> Result<Self, Status> {
        let nodes = Arc::new(Nodes { dial: Box::new(dial), known: Mutex::default() });
        addresses.into_iter().try_for_each(|address| nodes.get(address.as_ref()).map(drop))?;
        let first = nodes.known.lock().unwrap().front().cloned();
        Ok(Self::beginning_at(first.ok_or_else(|| Status::invalid_argument("a leader needs an address"))?, nodes))
    }

    fn beginning_at(first: Arc<Node>, nodes: Arc<Nodes>) -> Self {
        Self { nodes, group: Arc::new(Group { leader: first.clone().into(), probed: first.into() }) }
    }

    /// A caller for another group on the same nodes. It shares the connections, and remembers its own leader.
    pub fn another_group(&self) -> Self {
        Self::beginning_at(self.current(), self.nodes.clone())
    }

    /// Adds a node, after the group's members have changed.
    ///
    /// # Errors
    ///
    /// If the address is malformed.
    pub fn add(&self, address: &str) -> Result<(), Status> {
        self.nodes.get(address).map(drop)
    }

    fn current(&self) -> Arc<Node> {
        self.group.leader.lock().unwrap().clone()
    }

    /// Does nothing if another call has already left `old`.
    fn replace(&self, old: &Arc<Node>, new: Arc<Node>) {
        let mut leader = self.group.leader.lock().unwrap();
        if Arc::ptr_eq(&leader, old) {
            *leader = new;
        }
    }

    async fn run(self, mut call: RawCall) -> Result<RawResponse, Status> {
        call.options.deadline = call.options.deadline.or_timeout(Instant::now(), Some(TIMEOUT));
        let is_repeatable = call.options.repeatable == Some(true);
        let mut failures = 0;
        loop {
            let (node, mut attempt) = (self.current(), call.duplicate());
            if call.options.receive_into.is_some() {
                attempt.options.receive_into = call.options.receive_into.take();
            }
            let answer = node.channel.call(attempt);
            let result = if is_repeatable { self.watch(&node, answer, &mut call).await } else { answer.await };
            let Err(status) = result else { return result };
            let had_no_effect = status.did_not_run() || status.metadata().get(HINT).is_some();
            if had_no_effect || status.is_retryable() || status.code() == Code::ERPCTIMEDOUT {
                self.replace(&node, self.nodes.hinted(&status).unwrap_or_else(|| self.nodes.after(&node)));
            }
            if !(had_no_effect || is_repeatable && status.is_retryable()) {
                return Err(status);
            }
            if failures > 0 {
                tokio::time::sleep(PAUSE.delay(failures)).await;
            }
            failures += 1;
            if call.options.deadline.is_expired(Instant::now() + PAUSE.first) {
                let text = format!("no leader has answered; the last error, from {}, was {status}", node.address);
                return Err(Status::deadline_exceeded(text).with_source(status));
            }
        }
    }

    /// Waits for the answer of `node`, and meanwhile looks for another leader.
    async fn watch(
        &self,
        node: &Arc<Node>,
        answer: impl Future<Output = Result<RawResponse, Status>>,
        call: &mut RawCall,
    ) -> Result<RawResponse, Status> {
        let elsewhere = pin!(async {
            tokio::time::sleep(PROBE_AFTER).await;
            while Arc::ptr_eq(&self.current(), node) {
                // Boxed, so that calls that are answered in time have a small future.
                if let Some(response) = Box::pin(self.probe(node, call)).await {
                    return Ok(response);
                }
            }
            Err(Status::unavailable(format!("{} does not answer", node.address)))
        });
        tokio::select! {
            biased;
            result = answer => result,
            result = elsewhere => result,
        }
    }

    /// Sends the call to a node other than `silent`, unless another call is doing that. The node answers it, or names its leader.
    async fn probe(&self, silent: &Arc<Node>, call: &mut RawCall) -> Option<RawResponse> {
        let Ok(mut probed) = self.group.probed.try_lock() else {
            tokio::time::sleep(PAUSE.max).await;
            return None;
        };
        let (started, next) = (Instant::now(), self.nodes.after(&probed));
        *probed = if Arc::ptr_eq(&next, silent) { self.nodes.after(&next) } else { next };
        if !Arc::ptr_eq(&probed, silent) {
            let mut probe = call.duplicate();
            probe.options.deadline = probe.options.deadline.min(Deadline::after(started, PROBE_AFTER));
            match probed.channel.call(probe).await {
                Ok(response) => {
                    self.replace(silent, probed.clone());
                    return Some(response);
                }
                Err(status) => self.nodes.hinted(&status).into_iter().for_each(|node| self.replace(silent, node)),
            }
        }
        if Arc::ptr_eq(&self.current(), silent) {
            tokio::time::sleep_until((started + PROBE_AFTER).into()).await;
        }
        None
    }
}

impl RawCaller for Leader {
    type Future = BoxFuture<'static, Result<RawResponse, Status>>;

    fn call(&self, call: RawCall) -> Self::Future {
        Box::pin(self.clone().run(call))
    }
}

impl fmt::Debug for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Leader").field(&self.current().address).finish()
    }
}
