//! The thread that follows a name, for all channels and candidates of the process.

use std::time::Duration;

use ucrpc_rpc::{
    __private::shared_watch,
    cluster::{Feed, Resolver, parse_list},
};

use crate::etcd::Selection;
use crate::name::Kind;
use crate::service::{Result, Service, quietly};
use crate::{consul, etcd, nacos};

/// Sends the lists of one request or watch, and returns the time until the next.
type Look = Box<dyn FnMut(&mut Service, &Feed) -> Result<Duration> + Send>;

fn look_of<S: Send + 'static>(mut state: S, look: fn(&mut S, &mut Service, &Feed) -> Result<Duration>) -> Look {
    Box::new(move |service, feed| look(&mut state, service, feed))
}

/// Joins or starts the watch of the name `text`.
pub(crate) fn resolver(text: &str, mut service: Service, selection: Selection) -> impl Resolver + use<> {
    let (look, is_pushed) = match service.name.kind {
        Kind::Etcd => (look_of(etcd::Etcd::new(selection), etcd::Etcd::look), true),
        Kind::Consul => (look_of(consul::Consul::new(&mut service), consul::Consul::look), true),
        Kind::Nacos => (look_of(nacos::Nacos::new(&mut service), nacos::Nacos::look), false),
        Kind::RemoteFile => (Box::new(fetch_file) as Look, false),
    };

    // The hosts and the login may come from the environment.
    let key = format!("{text} {selection:?} {:?} {:?}", service.name.hosts, service.name.login);
    let agent = service.agent.clone();
    shared_watch(key, is_pushed, |feed| follow(service, look, feed), || agent.shutdown())
}

/// Calls `look` until the channels are gone.
fn follow(mut service: Service, mut look: Look, feed: &Feed) {
    let mut pause = Duration::ZERO;
    while feed.wait(pause) {
        match look(&mut service, feed) {
            Ok(next) => {
                service.succeed();
                pause = next;
            }
            Err(_) if feed.is_closed() => return,
            Err(error) => {
                pause = service.give_up_host(&error);
                // Calls that wait for the first list fail with this, so the other hosts get their turn first.
                if let Some(error) = service.failure() {
                    service.stale.take().into_iter().for_each(|list| feed.send(Ok(list)));
                    feed.send(Err(error));
                }
            }
        }
    }
}

fn fetch_file(service: &mut Service, feed: &Feed) -> Result<Duration> {
    let answer = quietly(|| service.get(&format!("/{}", service.name.path), Duration::ZERO).call());
    feed.send(parse_list(&service.body(answer)?));
    Ok(Duration::from_secs(5))
}
