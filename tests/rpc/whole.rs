//! A stream arrives whole, or its call fails on both sides.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use testkit::{
    echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, echo_server::Echo},
    relay::Relay,
    wait::{eventually, yield_once},
};
use ucrpc::raw::EndedCall;
use ucrpc::raw::ServerInterceptor;
use ucrpc::raw::client::{RawCaller, RetryOn, RetryPolicy};
use ucrpc::{CallContext, Channel, Code, Server, Status, Streaming};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![a_message_above_the_limit_fails_the_call, one_setting_allows_longer_messages];

/// These need a socket that the proxy can cut.
pub const ON_SOCKETS: &[Case] = cases![a_stream_that_breaks_anywhere_never_looks_whole];

/// The default limit for a message on a stream.
const LIMIT: usize = 16 << 20;

/// How many connections of one call are cut. A request that has not left takes the next connection, so it would wait until its
/// timeout if each one ended right after its handshake.
const CUT_CONNECTIONS: usize = 4;

/// What happens to one call. Everything follows from a seed, so both sides know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Plan(u64);

impl Plan {
    /// A number below `end` for each question.
    fn pick(self, question: u64, end: u64) -> u64 {
        let mut x = (self.0 ^ question << 40).wrapping_add(0x9e37_79b9_7f4a_7c15);
        x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (x ^ x >> 31) % end
    }

    /// How many messages the producer makes.
    fn count(self) -> usize {
        self.pick(1, 7) as usize
    }

    fn len(self, i: usize) -> usize {
        match self.pick(10 + i as u64, 100) {
            0 => LIMIT,
            1..4 => 70_000,
            len => len as usize,
        }
    }

    fn message(self, i: usize) -> bytes::Bytes {
        bytes_of((self.0 as usize).wrapping_add(i), self.len(i))
    }

    /// How many messages can be sent: those before the first that is too long.
    fn sendable(self) -> usize {
        (0..self.count()).find(|i| self.len(*i) >= LIMIT).unwrap_or(self.count())
    }

    /// The producer fails after its last message.
    fn fails(self) -> bool {
        self.pick(2, 8) == 0
    }

    fn is_whole(self) -> bool {
        self.sendable() == self.count() && !self.fails()
    }

    /// The reader wants no more than this.
    fn stops_at(self) -> Option<usize> {
        (self.pick(3, 5) == 0).then(|| self.pick(4, 6) as usize)
    }

    /// After how many bytes the connection is cut, from the client and from the server.
    fn cut(self) -> [u64; 2] {
        match (self.pick(5, 5), self.pick(6, 900)) {
            (0, _) => [u64::MAX; 2],
            (1 | 2, at) => [at, u64::MAX],
            (_, at) => [u64::MAX, at],
        }
    }

    fn is_cut(self) -> bool {
        self.cut() != [u64::MAX; 2]
    }

    /// Delays the reader or the producer at some of the messages.
    async fn pause(self, at: usize, who: u64) {
        for _ in 0..self.pick(100 * who + at as u64, 4) / 2 * 5 {
            yield_once().await;
        }
    }

    fn produce<T: Send + 'static>(self, make: fn(bytes::Bytes) -> T) -> Streaming<T> {
        let messages = futures_util::stream::unfold(0, move |i| async move {
            self.pause(i, 1).await;
            let next = match i.cmp(&self.count()) {
                std::cmp::Ordering::Less => Ok(make(self.message(i))),
                std::cmp::Ordering::Equal if self.fails() => Err(Status::new(Code::EIO, "as planned")),
                _ => return None,
            };
            Some((next, i + 1))
        });
        Streaming::new(messages)
    }

    async fn read<T>(self, mut messages: Streaming<T>, payload: fn(&T) -> &bytes::Bytes) -> Read {
        for count in 0.. {
            self.pause(count, 2).await;
            if self.stops_at() == Some(count) {
                return Read { count, end: End::Stopped };
            }
            match messages.next().await {
                Some(Ok(message)) => assert!(*payload(&message) == self.message(count), "message {count} of {self:?}"),
                Some(Err(status)) => return Read { count, end: End::Broken(status.code()) },
                None => return Read { count, end: End::Whole },
            }
        }
        unreachable!("the loop has no end")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The reader was told that these are all messages.
    Whole,
    Broken(Code),
    /// The reader wanted no more.
    Stopped,
}

/// What a reader got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Read {
    count: usize,
    end: End,
}

impl Read {
    /// Checks a reader against what was sent.
    fn check(self, plan: Plan) {
        assert!(self.count <= plan.sendable(), "{self:?}");
        if self.end == End::Whole {
            assert!(plan.is_whole() && self.count == plan.count(), "a part looks whole: {self:?}");
        }
    }
}

/// What the server saw of a call.
#[derive(Default, Clone, Copy)]
struct Served {
    /// What the handler has read.
    read: Option<Read>,
    succeeded: bool,
}

#[derive(Default, Clone)]
struct Seen(Arc<Mutex<HashMap<Plan, Served>>>);

impl Seen {
    fn note(&self, plan: Plan, change: impl FnOnce(&mut Served)) {
        change(self.0.lock().unwrap().entry(plan).or_default());
    }
}

fn plan_of(context: &CallContext) -> Plan {
    Plan(context.metadata().get("plan").unwrap().parse().unwrap())
}

impl ServerInterceptor for Seen {
    fn request(&self, context: &mut CallContext) -> Result<(), Status> {
        let plan = plan_of(context);
        context.extensions_mut().insert(plan);
        Ok(())
    }

    fn end(&self, call: &EndedCall<'_>) {
        self.note(*call.extensions.get::<Plan>().unwrap(), |seen| seen.succeeded = call.result.is_ok());
    }
}

impl Echo for Seen {
    async fn join(&self, context: &mut CallContext, requests: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let plan = plan_of(context);
        let read = plan.read(requests, |request| &request.payload).await;
        self.note(plan, |seen| seen.read = Some(read));
        // A broken stream does not keep this handler from answering.
        Ok(EchoResponse { payload: format!("{read:?}").into() })
    }

    async fn list(&self, context: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(plan_of(context).produce(|payload| EchoResponse { payload }))
    }

    async fn chat(
        &self,
        context: &mut CallContext,
        requests: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        let response = self.join(context, requests).await;
        Ok(Streaming::iter([response]))
    }
}

/// Requests in a stream and one response.
fn upload(client: &EchoClient, plan: Plan, seen: &Seen) {
    let requests = plan.produce(request);
    let result = client.join(requests).metadata("plan", plan.0.to_string()).blocking().map(|r| r.into_message());
    check_upload(plan, result.map(|response| response.payload), seen);
}

/// Requests and responses in streams.
fn converse(client: &EchoClient, plan: Plan, seen: &Seen) {
    let requests = plan.produce(request);
    let result = client.caller().block_on(async {
        let mut responses = client.chat(requests).metadata("plan", plan.0.to_string()).await?;
        let first = responses.next().await.unwrap_or_else(|| Err(Status::new(Code::EIO, "no answer")))?;
        responses.next().await.map_or(Ok(()), |end| Err(end.unwrap_err()))?;
        Ok(first.payload)
    });
    check_upload(plan, result, seen);
}

fn check_upload(plan: Plan, result: Result<bytes::Bytes, Status>, seen: &Seen) {
    if let Ok(answer) = &result {
        let Served { read, succeeded } = seen.0.lock().unwrap()[&plan];
        assert_eq!(*answer, format!("{:?}", read.unwrap()), "the handler's own answer");
        assert!(succeeded, "only the client reports success");
        // Only the producer knows of its own failure without being told.
        let fine = matches!(read.unwrap().end, End::Whole | End::Stopped | End::Broken(Code::EIO));
        assert!(fine, "a request was lost, and the call succeeded: {read:?}");
    }
    if !plan.is_cut() && plan.is_whole() {
        assert!(result.is_ok(), "nothing was wrong: {result:?}");
    }
    if !plan.is_cut() && plan.sendable() < plan.count() && plan.stops_at().is_none() {
        assert_eq!(result.unwrap_err().code(), Code::EMSGSIZE);
    }
}

/// One request, and responses in a stream.
fn download(client: &EchoClient, plan: Plan, seen: &Seen) {
    let read = client.caller().block_on(async {
        let call = client.list(EchoRequest::default()).metadata("plan", plan.0.to_string());
        match call.await {
            Ok(responses) => plan.read(responses, |response| &response.payload).await,
            Err(status) => Read { count: 0, end: End::Broken(status.code()) },
        }
    });
    read.check(plan);
    if read.end == End::Whole {
        assert!(seen.0.lock().unwrap()[&plan].succeeded, "only the client reports success");
    }
    if !plan.is_cut() && read.end != End::Stopped {
        let expected = match plan.sendable() < plan.count() {
            true => End::Broken(Code::EMSGSIZE),
            false if plan.fails() => End::Broken(Code::EIO),
            false => End::Whole,
        };
        assert_eq!(read, Read { count: plan.sendable(), end: expected });
    }
}

/// Prints the seed if the test fails.
struct Tell(Plan);

impl Drop for Tell {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self(plan) = self;
            eprintln!("{plan:?} failed, cut at {:?}. To repeat it: UCRPC_SEED={} UCRPC_ROUNDS=1", plan.cut(), plan.0);
        }
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

/// Connections are cut after any byte, readers stop, producers fail, messages are too long, and both sides pause.
fn a_stream_that_breaks_anywhere_never_looks_whole(bed: &Bed) {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let first = number("UCRPC_SEED").unwrap_or_else(|| testkit::scale::scaled(1, now.as_micros() as u64 * 1000));
    let seen = Seen::default();
    let server = bed.serve(Server::builder().service(EchoServer::new(seen.clone())).interceptor(seen.clone()));
    let current = Arc::new(Mutex::new(std::iter::repeat_n([0; 2], 0)));
    let planned = current.clone();
    let proxy = Relay::cutting(server.address(), move |_| planned.lock().unwrap().next().unwrap_or([u64::MAX; 2]));
    let mut never = RetryPolicy::default();
    never.on = RetryOn::Never;
    for plan in (first..first + number("UCRPC_ROUNDS").unwrap_or(testkit::scale::scaled(100, 300))).map(Plan) {
        let tell = Tell(plan);
        *current.lock().unwrap() = std::iter::repeat_n(plan.cut(), CUT_CONNECTIONS);
        let channel = bed.channel_to(&proxy.address().parse().unwrap()).retry(never.clone()).connect_lazy().unwrap();
        let call = [upload, download, converse][plan.pick(0, 3) as usize];
        call(&EchoClient::new(channel), plan, &seen);
        drop(tell);
    }
    eventually("nothing runs", || server.stats().running == 0 && proxy.open() == 0);
    for (plan, served) in &*seen.0.lock().unwrap() {
        let _tell = Tell(*plan);
        served.read.iter().for_each(|read| read.check(*plan));
    }
}

/// Counts what it reads, and answers even if that breaks off. Lists messages of the lengths that it is asked for.
pub struct Counter(pub std::sync::mpsc::SyncSender<(usize, Option<Status>)>);

impl Echo for Counter {
    async fn join(&self, _: &mut CallContext, mut requests: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let mut count = 0;
        let end = loop {
            match requests.next().await {
                Some(Ok(_)) => count += 1,
                end => break end.and_then(Result::err),
            }
        };
        self.0.send((count, end)).unwrap();
        Ok(EchoResponse { payload: count.to_string().into() })
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::iter(LENGTHS.map(|len| Ok(EchoResponse { payload: bytes_of(1, len) }))))
    }

    async fn chat(
        &self,
        context: &mut CallContext,
        requests: Streaming<EchoRequest>,
    ) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::iter([self.join(context, requests).await]))
    }
}

pub const LENGTHS: [usize; 3] = [1 << 20, 17 << 20, 1 << 20];

/// How many messages came, and what ended them.
pub fn drain(channel: &Channel, mut responses: Streaming<EchoResponse>) -> (usize, Option<Status>) {
    channel.block_on(async {
        let mut count = 0;
        loop {
            match responses.next().await {
                Some(Ok(_)) => count += 1,
                end => return (count, end.and_then(Result::err)),
            }
        }
    })
}

pub fn lengths() -> Streaming<EchoRequest> {
    Streaming::iter(LENGTHS.map(|len| Ok(request(bytes_of(1, len)))))
}

pub fn names(status: &Status, side: &str) {
    let limit = format!("{side}'s max_message of {LIMIT} bytes");
    assert!(status.code() == Code::EMSGSIZE && status.message().contains(&limit), "{status:?}");
}

fn a_message_above_the_limit_fails_the_call(bed: &Bed) {
    let (tell, seen) = std::sync::mpsc::sync_channel(10);
    let server = bed.serve(Server::builder().service(EchoServer::new(Counter(tell))));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let heard = || seen.recv_timeout(Duration::from_secs(20)).unwrap();

    names(&client.join(lengths()).blocking().unwrap_err(), "client");
    let (count, end) = heard();
    assert_eq!(count, 1);
    names(&end.unwrap(), "client");

    let (count, end) = drain(&channel, client.chat(lengths()).blocking().unwrap());
    assert_eq!((count, heard().0), (1, 1), "the handler has answered");
    names(&end.unwrap(), "client");

    let (count, end) = drain(&channel, client.list(EchoRequest::default()).blocking().unwrap());
    assert_eq!(count, 1);
    names(&end.unwrap(), "server");

    // The client would send them, and the server does not take them.
    let raised = bed.channel(&server).max_message(20 << 20).connect_lazy().unwrap();
    names(&EchoClient::new(raised).join(lengths()).blocking().unwrap_err(), "server");
    assert!(client.echo(request("still there".into())).blocking().is_err_and(|s| s.code() == Code::ENOMETHOD));
    bed.lost_none(&channel);
}

fn one_setting_allows_longer_messages(bed: &Bed) {
    let (tell, _seen) = std::sync::mpsc::sync_channel(10);
    let server = bed.serve(Server::builder().service(EchoServer::new(Counter(tell))).max_message(20 << 20));
    let channel = bed.channel(&server).max_message(20 << 20).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    assert_eq!(client.join(lengths()).blocking().unwrap().payload, "3");
    assert_eq!(drain(&channel, client.list(EchoRequest::default()).blocking().unwrap()), (3, None));
    assert_eq!(drain(&channel, client.chat(lengths()).blocking().unwrap()), (1, None));
}
