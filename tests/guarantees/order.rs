//! What a caller asks of its handler, and the bytes that both expect.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use testkit::echo::EchoRequest;
use ucrpc::Dispatcher;

/// Bytes that differ with the `number`. Their period is odd, so a piece in the wrong place shows.
pub(crate) fn content(number: usize, len: usize) -> Bytes {
    static ALL: LazyLock<Bytes> = LazyLock::new(|| {
        let mut random = fastrand::Rng::with_seed(1);
        Vec::from_iter((0..4099).map(|_| random.u8(..))).repeat(800).into()
    });
    ALL.slice(number % 4099..).slice(..len)
}

pub(crate) async fn sleep(time: Duration) {
    Dispatcher::current().unwrap().sleep_until(Instant::now() + time).await;
}

/// How a call carries its data. A typed stream has all three ways, and a response's attachment may come from a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Carrier {
    #[default]
    Message,
    /// Most messages of the stream have an attachment too.
    Attachments,
    /// A range of a file, which begins at the call's number.
    File,
}

impl Carrier {
    pub(crate) const ALL: [Self; 3] = [Self::Message, Self::Attachments, Self::File];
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
    pub(crate) carrier: Carrier,
}

impl From<Order> for EchoRequest {
    fn from(Order { call, answer, wait, log, carrier }: Order) -> Self {
        let numbers = [call, answer, wait.as_micros() as usize, log.unwrap_or(usize::MAX), carrier as usize];
        Self { payload: numbers.map(usize::to_le_bytes).concat().into(), ..Self::default() }
    }
}

impl Order {
    /// `None` for a call that is no part of the script.
    pub(crate) fn of(request: &EchoRequest) -> Option<Self> {
        let [call, answer, wait, log, carrier] =
            <[_; 5]>::try_from(request.payload.as_chunks().0).ok()?.map(usize::from_le_bytes);
        let (wait, log) = (Duration::from_micros(wait as u64), (log != usize::MAX).then_some(log));
        Some(Self { call, answer, wait, log, carrier: Carrier::ALL[carrier] })
    }
}
