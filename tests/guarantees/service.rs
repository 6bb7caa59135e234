//! The servers' handlers. They check the bytes that arrive, and write down when they start.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use testkit::echo::{EchoRequest, EchoResponse, echo_server::Echo};
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::{ByteStream, StreamConfig};
use ucrpc::{CallContext, Code, Dispatcher, ServerInterceptor, Status, Streaming};

use crate::clock;
use crate::history::{History, Run};
use crate::order::{Carrier, Order, content, sleep};
use crate::typed;

/// A poll that takes no time at all would not count as a quick one.
const TICK: Duration = Duration::from_nanos(1);

/// How long a token stays valid after the channel has got the next one.
const TOKEN_OVERLAP: Duration = Duration::from_millis(500);

/// The key of the metadata that has an upload's [`Order`].
pub(crate) const ORDER: &str = "order-bin";

/// The key of the metadata that tells the [`Refuser`] the number of a call.
pub(crate) const NUMBER: &str = "number";

/// A channel begins without a token, which counts as the first one.
pub(crate) fn index_of(token: &[u8]) -> usize {
    str::from_utf8(token).unwrap().parse().unwrap_or(0)
}

/// A value that counts until it is dropped.
struct Counted {
    bytes: Bytes,
    _count: Arc<()>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// What the client and all servers share.
#[derive(Default)]
pub(crate) struct Witness {
    history: Mutex<History>,
    /// The open byte streams by their numbers, each with the waker of the task that reads it.
    streams: Mutex<Vec<(usize, ByteStream, Waker)>>,
    /// How many calls the [`Refuser`] lets pass before its next refusal.
    passes: Mutex<Option<usize>>,
    /// When each token expires that has been replaced. Tokens are the indexes here.
    expiries: Mutex<Vec<Duration>>,
    /// Each attachment and each running handler has a clone.
    pub(crate) held: Arc<()>,
}

impl Witness {
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    /// Returns the next token, and lets the former one expire soon after a `delay` in which the next one reaches the server.
    pub(crate) fn next_token(&self, delay: Duration) -> String {
        let mut expiries = self.expiries.lock().unwrap();
        expiries.push(clock::now() + delay + TOKEN_OVERLAP);
        expiries.len().to_string()
    }

    /// The index of the channel's newest token.
    pub(crate) fn token(&self) -> usize {
        self.expiries.lock().unwrap().len()
    }

    /// Notes that a call starts now, with the newest token.
    pub(crate) fn start(&self, call: usize) {
        let calls = &mut self.history().calls;
        let place = calls.iter().filter(|call| call.start.is_some()).count();
        (calls[call].start, calls[call].token) = (Some((place, clock::now())), self.token());
    }

    pub(crate) fn check_token(&self, token: &[u8]) -> Result<(), Status> {
        if self.has_expired(index_of(token)) { Err(Status::unauthenticated("the token has expired")) } else { Ok(()) }
    }

    pub(crate) fn has_expired(&self, token: usize) -> bool {
        self.expiries.lock().unwrap().get(token).is_some_and(|at| *at <= clock::now())
    }

    pub(crate) fn refuse_after(&self, calls: usize) {
        *self.passes.lock().unwrap() = Some(calls);
    }

    pub(crate) fn attachment(&self, call: usize, len: usize) -> Bytes {
        Bytes::from_owner(Counted { bytes: content(call, len), _count: self.held.clone() })
    }

    /// Makes attachments after this borrow has ended.
    pub(crate) fn attachments(self: &Arc<Self>) -> impl Fn(usize, usize) -> Bytes + use<> {
        let this = self.clone();
        move |number, len| this.attachment(number, len)
    }

    /// Takes the messages that are ready.
    fn read_streams(&self) {
        let mut streams = std::mem::take(&mut *self.streams.lock().unwrap());
        streams.retain_mut(|(number, stream, waker)| {
            while let Poll::Ready(next) = stream.poll_next_unpin(&mut Context::from_waker(waker)) {
                let log = &mut self.history().logs[*number];
                let Some(Ok(message)) = next else {
                    log.end = Some(next.transpose().map(drop));
                    return false;
                };
                assert!(message == content(log.received, message.len()), "guarantee 1: a wrong message");
                log.received += 1;
            }
            true
        });
        self.streams.lock().unwrap().extend(streams);
    }

    fn begin(&self, order: Order, cx: &CallContext) {
        self.read_streams();
        println!("{:?} the handler of call {} starts", clock::now(), order.call);
        let mut history = self.history();
        let ready = history.logs.iter().map(|log| log.received).collect();
        let is_own = cx.peer().identity::<usize>().is_none_or(|user| *user == history.calls[order.call].token);
        assert!(is_own, "guarantee 1: call {} runs as another user", order.call);
        history.runs.push(Run { call: order.call, ready });
    }
}

/// Refuses a call with the code of a stopping server, although it lets later ones pass.
pub(crate) struct Refuser(pub(crate) Arc<Witness>);

impl ServerInterceptor for Refuser {
    fn request(&self, cx: &mut CallContext) -> Result<(), Status> {
        let Some(number) = cx.metadata().get(NUMBER) else { return Ok(()) };
        let mut passes = self.0.passes.lock().unwrap();
        let refuses = *passes == Some(0);
        *passes = passes.and_then(|count| count.checked_sub(1));
        if !refuses {
            return Ok(());
        }
        self.0.history().calls[number.parse::<usize>().unwrap()].refusals += 1;
        Err(Status::new(Code::ELOGOFF, "this shard takes no calls now"))
    }
}

pub(crate) struct Handler(pub(crate) Arc<Witness>, pub(crate) Dispatcher);

impl Echo for Handler {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        clock::advance(TICK);
        let Some(order) = Order::of(&request) else { return Ok(EchoResponse::default()) };
        let witness = self.0.clone();
        let _running = self.0.held.clone();
        witness.begin(order, cx);
        let attachment = cx.take_attachment();
        assert!(attachment == content(order.call, attachment.len()), "guarantee 1: a wrong request");
        if !order.wait.is_zero() {
            sleep(order.wait).await;
        }
        if order.carrier == Carrier::File {
            cx.attach_file(typed::range(order.call, order.answer)).await?;
        } else {
            cx.set_attachment(witness.attachment(order.call, order.answer));
        }

        if let Some(log) = order.log {
            let stream = StreamOffer::from_context(cx)?.accept(cx, StreamConfig::default())?;
            witness.streams.lock().unwrap().push((log, stream, Waker::noop().clone()));
            let reading = poll_fn(move |cx| {
                let mut streams = witness.streams.lock().unwrap();
                let Some((.., waker)) = streams.iter_mut().find(|(number, ..)| *number == log) else {
                    return Poll::Ready(());
                };
                waker.clone_from(cx.waker());
                drop(streams);
                witness.read_streams();
                Poll::Pending
            });
            self.1.spawn_task(move || reading);
        }
        Ok(EchoResponse { payload: request.payload })
    }

    async fn join(&self, cx: &mut CallContext, all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let payload = Bytes::copy_from_slice(cx.metadata().get_bytes(ORDER).unwrap());
        let order = Order::of(&EchoRequest { payload, ..EchoRequest::default() }).unwrap();
        let _running = self.0.held.clone();
        self.0.begin(order, cx);
        // A task of its own goes on reading when the server has dropped the handler.
        let (done, result) = tokio::sync::oneshot::channel();
        self.1.spawn_task(move || async move { _ = done.send(typed::check(order, all, |it| it.payload).await) });
        result.await.unwrap().map(|()| EchoResponse::default())
    }

    async fn list(&self, cx: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        clock::advance(TICK);
        let order = Order::of(&request).inspect(|order| self.0.begin(*order, cx)).unwrap_or_default();
        Ok(typed::messages(order, self.0.attachments(), |payload| EchoResponse { payload }))
    }
}
