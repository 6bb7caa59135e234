//! A connection that calls many methods, under all names that a server accepts.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use ucrpc::{
    Bytes, Call, CallContext, Channel, Code, Server, Service, Status,
    raw::{
        call::{MethodName, Reply},
        service::{MethodDescriptor, MethodId, ReplyFuture, ServiceDescriptor},
        wire::MessageBuf,
    },
};

use super::LONG;
use crate::case::Over;

const METHODS: u32 = 100;

/// Each method returns its number. `Get7` also has the aliases `Get07`, `Get007` and so on.
struct Wide {
    descriptor: &'static ServiceDescriptor,
    lookups: Arc<AtomicUsize>,
}

impl Service for Wide {
    fn descriptor(&self) -> &'static ServiceDescriptor {
        self.descriptor
    }

    fn method(&self, name: &str) -> Option<MethodId> {
        self.lookups.fetch_add(1, SeqCst);
        name.strip_prefix("Get")?.parse().ok().filter(|number| *number < METHODS).map(MethodId)
    }

    fn call(&self, method: MethodId, context: CallContext, _: Bytes) -> ReplyFuture {
        Box::pin(std::future::ready(Reply { result: Ok(MessageBuf::encode(&method.0, 0)), context }))
    }
}

async fn start(over: &Over) -> (Server, Channel, Arc<AtomicUsize>) {
    let names = (0..METHODS).map(|number| &*format!("Get{number}").leak());
    let methods = names.map(|name| MethodDescriptor { name, client_streaming: false, server_streaming: false });
    let descriptor = Box::leak(Box::new(ServiceDescriptor { name: "big.Wide", methods: Vec::leak(methods.collect()) }));
    let lookups = Arc::new(AtomicUsize::new(0));

    let server = Server::builder().service(Wide { descriptor, lookups: lookups.clone() });
    let server = server.listen(over.listen).start().unwrap();
    let channel = Channel::builder(server.address()).timeout(LONG).connect().await.unwrap();
    (server, channel, lookups)
}

async fn call(channel: &Channel, service: &str, method: String, attached: usize) -> Result<u32, Status> {
    let call = Call::<_, (), u32>::new(channel.clone(), MethodName::new(service.to_owned(), method), ());
    Ok(call.attachment(vec![0; attached]).await?.into_message())
}

pub async fn each_declared_name_is_looked_up_once_among_any_others(over: &'static Over) {
    let (_server, channel, lookups) = start(over).await;
    let mut random = fastrand::Rng::with_seed(93);
    let mut called = std::collections::HashSet::new();
    let mut number = 0;

    for _ in 0..2000 {
        if random.bool() {
            number = random.u32(..METHODS + 5);
        }
        let service = random.choice(["big.Wide", "Wide"]).unwrap();
        let zeros = random.choice(["", "", "0"]).unwrap();
        // Each of these takes another way through the decoders.
        let attached = random.choice([0, 0, 10, 20_000]).unwrap();

        let before = lookups.load(SeqCst);
        let answer = call(&channel, service, format!("Get{zeros}{number}"), attached).await;
        if number >= METHODS {
            assert_eq!(answer.unwrap_err().code(), Code::ENOMETHOD);
            continue;
        }
        assert_eq!(answer.unwrap(), number);
        if zeros.is_empty() {
            assert_eq!(lookups.load(SeqCst) - before, usize::from(called.insert((service, number))));
        }
    }
}

pub async fn a_connection_remembers_only_a_few_aliases(over: &'static Over) {
    for (aliases, expected) in [(8, 8), (9, 27)] {
        let (_server, channel, lookups) = start(over).await;
        for number in (0..aliases).cycle().take(3 * aliases as usize) {
            assert_eq!(call(&channel, "big.Wide", format!("Get0{number}"), 0).await.unwrap(), number);
        }
        assert_eq!(lookups.load(SeqCst), expected);
    }
}
