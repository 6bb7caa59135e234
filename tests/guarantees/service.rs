//! The servers' handlers. They check the bytes that arrive, and write down when they start.

use std::future::poll_fn;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use testkit::echo::{EchoRequest, EchoResponse, echo_server::Echo};
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::{ByteStream, StreamConfig};
use ucrpc::{CallContext, Dispatcher, Status, Streaming};

use crate::clock;
use crate::history::{History, Run};

/// A poll that takes no time at all would not count as a quick one.
const TICK: Duration = Duration::from_nanos(1);

/// The length of a typed stream's messages.
pub(crate) const PIECE: usize = 70_000;

/// The key of the metadata that has an upload's [`Order`].
pub(crate) const ORDER: &str = "order-bin";

/// Bytes that differ with the `number`. Their period is odd, so a piece in the wrong place shows.
pub(crate) fn content(number: usize, len: usize) -> Bytes {
    static ALL: LazyLock<Bytes> = LazyLock::new(|| {
        let mut random = fastrand::Rng::with_seed(1);
        Vec::from_iter((0..4099).map(|_| random.u8(..))).repeat(150).into()
    });
    ALL.slice(number % 4099..).slice(..len)
}

pub(crate) async fn sleep(time: Duration) {
    Dispatcher::current().unwrap().sleep_until(Instant::now() + time).await;
}

/// What a call asks of its handler.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Order {
    pub(crate) call: usize,
    /// The bytes of the response's attachment, or the messages of a typed stream.
    pub(crate) answer: usize,
    pub(crate) wait: Duration,
    /// The number of the byte stream that the call opens.
    pub(crate) log: Option<usize>,
}

impl From<Order> for EchoRequest {
    fn from(Order { call, answer, wait, log }: Order) -> Self {
        let numbers = [call, answer, wait.as_micros() as usize, log.unwrap_or(usize::MAX)];
        Self { payload: numbers.map(usize::to_le_bytes).concat().into(), ..Self::default() }
    }
}

impl Order {
    /// `None` for a call that is no part of the script.
    fn of(request: &EchoRequest) -> Option<Self> {
        let [call, answer, wait, log] =
            <[_; 4]>::try_from(request.payload.as_chunks().0).ok()?.map(usize::from_le_bytes);
        Some(Self { call, answer, wait: Duration::from_micros(wait as u64), log: (log != usize::MAX).then_some(log) })
    }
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
    /// Each attachment and each running handler has a clone.
    pub(crate) held: Arc<()>,
}

impl Witness {
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub(crate) fn attachment(&self, call: usize, len: usize) -> Bytes {
        Bytes::from_owner(Counted { bytes: content(call, len), _count: self.held.clone() })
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

    fn begin(&self, order: Order) {
        self.read_streams();
        println!("{:?} the handler of call {} starts", clock::now(), order.call);
        let mut history = self.history();
        let ready = history.logs.iter().map(|log| log.received).collect();
        history.runs.push(Run { call: order.call, ready });
    }
}

/// Waits after the first message, and then takes the others.
async fn read_upload(order: Order, mut all: Streaming<EchoRequest>) -> Result<(), Status> {
    for at in 0..=order.answer {
        if at == 1 {
            sleep(order.wait).await;
        }
        let payload = all.next().await.transpose()?.map(|message| message.payload);
        assert!(payload == (at < order.answer).then(|| content(at, PIECE)), "guarantee 1: an upload is wrong");
    }
    Ok(())
}

pub(crate) struct Handler(pub(crate) Arc<Witness>, pub(crate) Dispatcher);

impl Echo for Handler {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        clock::advance(TICK);
        let Some(order) = Order::of(&request) else { return Ok(EchoResponse::default()) };
        let witness = self.0.clone();
        let _running = self.0.held.clone();
        witness.begin(order);
        let attachment = cx.take_attachment();
        assert!(attachment == content(order.call, attachment.len()), "guarantee 1: a wrong request");
        if !order.wait.is_zero() {
            sleep(order.wait).await;
        }
        cx.set_attachment(witness.attachment(order.call, order.answer));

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
        self.0.begin(order);
        // A task of its own goes on reading when the server has dropped the handler.
        let (done, result) = tokio::sync::oneshot::channel();
        self.1.spawn_task(move || async move { _ = done.send(read_upload(order, all).await) });
        result.await.unwrap().map(|()| EchoResponse::default())
    }

    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        clock::advance(TICK);
        let count = Order::of(&request).inspect(|order| self.0.begin(*order)).map_or(0, |order| order.answer);
        Ok(Streaming::iter((0..count).map(|at| Ok(EchoResponse { payload: content(at, PIECE) }))))
    }
}
