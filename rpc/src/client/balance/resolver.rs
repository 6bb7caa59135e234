//! How a channel learns of its servers: the trait, and a resolver that runs blocking code on a thread.

use std::sync::{Arc, Condvar, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ucrpc_transport::lock::Mutex;

use super::endpoint::{Endpoint, ResolveError};

/// Finds the servers of a name. A dispatcher of the channel polls it, so it must not block: see [`watch`].
#[doc(alias = "NamingService")]
pub trait Resolver: Send + 'static {
    /// The next list. It is the whole set, never a difference. After an error, the channel keeps its servers and polls
    /// again.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Endpoint>, ResolveError>>;

    /// Servers fail, so looking again may help. Called at most once a second.
    fn hint(&mut self) {}
}

#[derive(Debug, Default)]
struct Mail {
    list: Option<Vec<Endpoint>>,
    /// What came after `list` and may be refused: an error or an empty list.
    doubtful: Option<Result<Vec<Endpoint>, ResolveError>>,
    waker: Option<Waker>,
    is_hinted: bool,
    is_closed: bool,
}

/// Gives lists of servers to a channel, from any thread.
#[derive(Debug, Clone)]
pub struct Feed(Arc<(Mutex<Mail>, Condvar)>);

impl Feed {
    /// Hands over the whole set of servers, or says why there is none. It replaces a list that the channel has not taken yet.
    pub fn send(&self, list: Result<Vec<Endpoint>, ResolveError>) {
        let mut mail = self.0.0.lock();
        match list {
            Ok(list) if !list.is_empty() => (mail.list, mail.doubtful) = (Some(list), None),
            doubtful => mail.doubtful = Some(doubtful),
        }
        let waker = mail.waker.take();
        drop(mail);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Blocks for this time, or until servers fail. Returns false as soon as the channel is gone.
    pub fn wait(&self, time: Duration) -> bool {
        let waited = self.0.1.wait_timeout_while(self.0.0.lock(), time, |mail| !mail.is_hinted && !mail.is_closed);
        let (mut mail, _) = waited.unwrap_or_else(PoisonError::into_inner);
        mail.is_hinted = false;
        !mail.is_closed
    }

    /// Whether the channel is gone.
    pub fn is_closed(&self) -> bool {
        self.0.0.lock().is_closed
    }
}

struct Fed(Feed);

impl Resolver for Fed {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Endpoint>, ResolveError>> {
        let mut mail = self.0.0.0.lock();
        mail.waker = Some(cx.waker().clone());
        mail.list.take().map(Ok).or_else(|| mail.doubtful.take()).map_or(Poll::Pending, Poll::Ready)
    }

    fn hint(&mut self) {
        let (mail, changed) = &*self.0.0;
        mail.lock().is_hinted = true;
        changed.notify_all();
    }
}

impl Drop for Fed {
    fn drop(&mut self) {
        self.0.0.0.lock().is_closed = true;
        self.hint();
    }
}

/// A resolver for programs that know their servers themselves, such as the members of a raft group.
///
/// ```
/// # use ucrpc_rpc::{Channel, cluster};
/// let (members, resolver) = cluster::feed();
/// let channel = Channel::with_resolver(resolver).connect_lazy()?;
/// members.send(Ok(vec!["mem://a".parse()?, "mem://b".parse()?]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn feed() -> (Feed, impl Resolver) {
    let feed = Feed(Arc::default());
    (feed.clone(), Fed(feed))
}

/// A resolver that runs `look` on a thread of its own. It should return when [`Feed::wait`] returns false.
pub fn watch(look: impl FnOnce(&Feed) + Send + 'static) -> impl Resolver {
    let (feed, resolver) = feed();
    let theirs = feed.clone();
    let run = move || {
        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| look(&theirs))).is_err() {
            theirs.send(Err(ResolveError::new("the thread that looks for servers has panicked")));
        }
    };
    if let Err(error) = std::thread::Builder::new().name("ucrpc-names".to_owned()).spawn(run) {
        feed.send(Err(ResolveError::new(format!("cannot start the thread that looks for servers: {error}"))));
    }
    resolver
}
