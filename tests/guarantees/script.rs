//! The program under test: one task that draws its steps, and the tasks that await its calls.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{Either, FutureExt, select};
use testkit::echo::{EchoClient, EchoRequest};
use tokio::sync::oneshot;
use ucrpc::raw::streaming::{ByteStream, StreamConfig};
use ucrpc::transport::spawn_local;
use ucrpc::{Channel, MemoryRegion, Status};

use crate::clock;
use crate::history::{Call, FOR_EVER, Harm, Log, SLACK};
use crate::order::{Carrier, Order, content, sleep};
use crate::service::{NUMBER, ORDER};
use crate::settings::{Act, RelayAt, one_in, time};
use crate::typed;
use crate::world::{AMPLE, GRACE, World};

const STEPS: usize = 60;
pub(crate) const REGION: usize = 16 << 20;

/// How long a channel may need to notice a fault, and to get over its backoff.
const RECOVERY: Duration = Duration::from_secs(3);

/// Longer than the 2 s for which a server at its limit waits for its readers, before it drops unread messages.
const STALL: Duration = Duration::from_secs(3);

/// The writer of the open byte stream.
struct Writer {
    stream: ByteStream,
    number: usize,
    /// How many calls had started when it was opened.
    calls: usize,
}

pub(crate) struct Script {
    world: Rc<World>,
    client: EchoClient,
    /// The channel that crosses the network. It is the client's own, or a relay's.
    channel: Channel,
    pub(crate) region: MemoryRegion,
    /// Dropping one cancels its call.
    cancels: RefCell<Vec<oneshot::Sender<()>>>,
    /// See [`Call::follows`].
    follows: Cell<Option<(usize, usize)>>,
    /// The tasks that have not ended.
    pub(crate) tasks: Cell<usize>,
}

fn length() -> usize {
    fastrand::choice([20_000, 140_000, 140_000, 300_000, 600_000]).unwrap()
}

fn carrier() -> Carrier {
    fastrand::choice(Carrier::ALL).unwrap()
}

/// `None` if `future` is not ready in time.
async fn within<T>(time: Duration, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), pin!(sleep(time))).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

impl Script {
    pub(crate) fn new(world: Rc<World>, channel: Channel) -> Rc<Self> {
        let client = world.client(channel.clone());
        let region = MemoryRegion::new(REGION).unwrap();
        Rc::new(Self {
            world,
            client,
            channel,
            region,
            cancels: RefCell::default(),
            follows: None.into(),
            tasks: 0.into(),
        })
    }

    pub(crate) fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        let this = self.clone();
        this.tasks.update(|tasks| tasks + 1);
        let counted = async move {
            task.await;
            this.tasks.update(|tasks| tasks - 1);
        };
        spawn_local(counted).unwrap();
    }

    /// Writes down the start of a call, and returns its number and its timeout.
    fn begin(&self, is_stream: bool, is_repeatable: bool) -> (usize, Duration) {
        let is_hasty = self.world.settings.has_short_timeouts && !is_stream && one_in(4);
        let during = clock::now()..FOR_EVER;
        // A relay keeps no order between a stream's messages and later calls, and repeats no call that may have run.
        let follows = self.follows.get().filter(|_| self.world.settings.relay.is_none());
        let is_repeatable = is_repeatable && self.world.settings.relay != Some(RelayAt::Client);
        let token = self.world.witness.token();
        let calls = &mut self.world.witness.history().calls;
        calls.push(Call { during, token, is_stream, is_repeatable, is_hasty, follows, ..Call::default() });
        (calls.len() - 1, if is_hasty { time(20) + SLACK } else { AMPLE })
    }

    fn end(&self, number: usize, timeout: Duration, end: Option<Result<(), Status>>) {
        let call = &mut self.world.witness.history().calls[number];
        call.during.end = clock::now();
        call.end = end;
        call.has_expired = self.world.witness.has_expired(call.token);
        let is_late = call.during.end > call.during.start + timeout + SLACK;
        assert!(!is_late, "guarantee 5: call {number} has outlived its deadline, {call:?}");
    }

    /// Awaits a call in a task of its own, unless it is cancelled. Some callers are slow to poll.
    fn follow(
        self: &Rc<Self>,
        number: usize,
        timeout: Duration,
        call: impl Future<Output = Result<(), Status>> + 'static,
    ) {
        let ((cancel, cancelled), this) = (oneshot::channel(), self.clone());
        self.cancels.borrow_mut().push(cancel);
        let delay = one_in(8).then(|| time(13));
        self.spawn(async move {
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            let end = match select(pin!(call), cancelled).await {
                Either::Left((result, _)) => Some(result),
                Either::Right(_) => None,
            };
            this.end(number, timeout, end);
        });
    }

    fn call(self: &Rc<Self>, up: usize, down: usize, wait: Duration) {
        let repeatable = one_in(2).then(|| one_in(3));
        let (number, timeout) = self.begin(false, repeatable == Some(true));
        // A handler that waits would bring a concurrent server's workers into play.
        let reads_file = down > 0 && !self.world.settings.is_concurrent && one_in(3);
        let carrier = if reads_file { Carrier::File } else { Carrier::Message };
        let request = EchoRequest::from(Order { call: number, answer: down, wait, log: None, carrier });
        let mut call = self.client.echo(request.clone()).timeout(timeout);
        if self.world.settings.acts.contains(&Act::Intercept) {
            call = call.metadata(NUMBER, number.to_string());
        }
        if up > 0 {
            call = call.attachment(self.world.witness.attachment(number, up));
        }
        if let Some(repeatable) = repeatable {
            call = call.repeatable(repeatable);
        }
        let buffer = (down > 0 && fastrand::bool()).then(|| self.region.try_alloc(down).ok()).flatten();
        let place = buffer.as_ref().map(|buffer| buffer.as_ptr());
        if let Some(buffer) = buffer {
            call = call.receive_into(buffer);
        }

        self.world.witness.start(number);
        let call = call.into_future();
        self.follow(number, timeout, async move {
            let response = call.await?;
            let is_right = response.payload == request.payload && *response.attachment() == content(number, down);
            assert!(is_right, "guarantee 1: call {number} has a wrong response");
            assert!(place.is_none_or(|at| at == response.attachment().as_ptr()), "guarantee 1: a stale buffer");
            Ok(())
        });
    }

    /// The call starts at its first poll, with the token of that time.
    fn start_later<C: IntoFuture>(&self, number: usize, call: C) -> impl Future<Output = C::Output> + use<C> {
        let witness = self.world.witness.clone();
        async move {
            witness.start(number);
            call.await
        }
    }

    fn download(self: &Rc<Self>) {
        let is_repeatable = fastrand::bool();
        let ((number, timeout), count) = (self.begin(true, is_repeatable), fastrand::usize(1..20));
        let order = Order { call: number, answer: count, carrier: carrier(), ..Order::default() };
        let call = self.client.list(order.into()).timeout(timeout).repeatable(is_repeatable);
        let call = self.start_later(number, call);
        self.follow(number, timeout, async move { typed::check(order, call.await?, |it| it.payload).await });
    }

    fn upload(self: &Rc<Self>) {
        let is_repeatable = fastrand::bool();
        let ((number, timeout), count) = (self.begin(true, is_repeatable), fastrand::usize(1..20));
        let stall = if self.world.settings.has_small_quota { STALL } else { Duration::ZERO };
        let order = Order { call: number, answer: count, wait: stall + time(22), log: None, carrier: carrier() };
        let message = |payload| EchoRequest { payload, ..EchoRequest::default() };
        let call = self
            .client
            .join(typed::messages(order, self.world.witness.attachments(), message))
            .metadata(ORDER, EchoRequest::from(order).payload);
        let call = self.start_later(number, call.timeout(timeout).repeatable(is_repeatable));
        self.follow(number, timeout, async move { call.await.map(drop) });
    }

    async fn open(&self) -> Option<Writer> {
        let (call, timeout) = self.begin(true, false);
        let number = {
            let logs = &mut self.world.witness.history().logs;
            logs.push(Log { during: clock::now()..FOR_EVER, ..Log::default() });
            logs.len() - 1
        };
        let opening = self.client.echo(Order { call, log: Some(number), ..Order::default() }.into());
        self.world.witness.start(call);
        // The mark must have no effect on a stream of bytes.
        let opened = opening.repeatable(fastrand::bool()).open_stream(StreamConfig::default()).await;
        self.end(call, timeout, Some(opened.as_ref().map(drop).map_err(Status::clone)));
        Some(Writer { stream: opened.ok()?.1, number, calls: call + 1 })
    }

    async fn write(&self, writer: Option<Writer>, lengths: Vec<usize>) -> Option<Writer> {
        let mut writer = match writer {
            Some(writer) => writer,
            None => self.open().await?,
        };
        for len in lengths {
            let sent = self.world.witness.history().logs[writer.number].sent;
            let message = content(sent, len);
            let result = within(AMPLE, writer.stream.send(message)).await;

            let mut history = self.world.witness.history();
            let since = history.logs[writer.number].during.start..clock::now();
            let has = |harm| history.has(harm, &since);
            if !matches!(result, Some(Ok(()))) {
                let has_cause = has(Harm::Break) || has(Harm::Silence) || has(Harm::Stop);
                assert!(has_cause, "guarantee 4: nothing has caused the end of a stream: {result:?}");
                return None;
            }
            // After a new token or `max_age`, a call makes the channel reconnect although the stream is still open.
            // The manual promises no order for that stream's later messages, so they are not checked.
            let may_be_forced = self.world.settings.max_age.is_some() || has(Harm::Token);
            // So does an earlier call with a former token, when it is repeated.
            let token = history.calls[writer.calls - 1].token;
            let has_former = history.calls.iter().any(|call| call.token < token && call.during.end >= since.start);
            if !has_former && (!may_be_forced || history.calls.len() == writer.calls) {
                self.follows.set(Some((writer.number, sent + 1)));
            }
            history.logs[writer.number].sent += 1;
        }
        Some(writer)
    }

    fn close(&self, writer: Option<Writer>) {
        let Some(Writer { stream, number, .. }) = writer else { return };
        self.world.witness.history().logs[number].is_closed = true;
        if fastrand::bool() {
            return stream.close();
        }

        let mut finish = Box::pin(stream.finish());
        // Its first poll closes the stream.
        let early = (&mut finish).now_or_never();
        let witness = self.world.witness.clone();
        let confirm = async move {
            let result = if let Some(result) = early { result } else { finish.await };
            witness.history().logs[number].finish = Some(result);
        };
        spawn_local(confirm).unwrap();
    }

    /// A slow link excuses no error. The new token makes the channel leave its connection.
    async fn close_slowly(self: &Rc<Self>, writer: Option<Writer>) {
        self.settle().await;
        // A token that has just been set must not wait behind the slow messages, or the former one would expire first.
        sleep(SLACK).await;
        self.world.network.borrow_mut().byte_time = Duration::from_micros(5);
        self.close(self.write(writer, vec![300_000; 6]).await);
        // The token cannot pass the messages that are on the link already.
        self.renew_token(AMPLE / 2);
        self.call(0, 0, Duration::ZERO);
        sleep(AMPLE / 2).await;
        self.world.network.borrow_mut().byte_time = Duration::ZERO;
    }

    /// Waits until only the script's own task is left.
    async fn settle(&self) {
        while self.tasks.get() > 1 {
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// `is_quiet` says that no message has been under way for a while.
    fn disturb(&self, act: Act, is_quiet: bool) {
        let world = &self.world;
        let mut network = self.world.network.borrow_mut();
        // A client learns of a fault only when its socket's bytes flow again.
        let held = network.held_until().max(world.paused_until.get()).saturating_sub(clock::now());
        let note = |harm, lasts: Duration| world.witness.history().note(harm, lasts.saturating_add(held));
        match act {
            Act::Refuse => {
                network.refuse();
                note(Harm::Break, FOR_EVER);
            }
            Act::CutMain if network.cut(false) => note(Harm::Break, RECOVERY),
            Act::CutSide if network.cut(true) && !is_quiet => note(Harm::Break, RECOVERY),
            Act::DelayMain if held.is_zero() => _ = network.hold(false, time(16)),
            Act::HoldMain | Act::HoldSide | Act::Pause => {
                let lasts = time(24);
                if act == Act::Pause {
                    world.paused_until.update(|until| until.max(clock::now() + lasts));
                }
                if act == Act::Pause || network.hold(act == Act::HoldSide, lasts) {
                    note(Harm::Silence, lasts + RECOVERY);
                }
            }
            Act::Stall if network.stall() => note(Harm::Silence, FOR_EVER),
            Act::Restart | Act::Kill => {
                note(Harm::Stop, GRACE + RECOVERY);
                if act == Act::Kill {
                    note(Harm::Break, RECOVERY);
                } else if !world.settings.has_handshake && network.has_unused() {
                    // A stopping server closes such a connection at once. Behind a proxy, that fails a first request which is under
                    // way, as the documentation of `serve_until` says.
                    note(Harm::Break, SLACK);
                }
                network.server = world.restart(act == Act::Restart);
            }
            _ => {}
        }
    }

    pub(crate) async fn run(self: Rc<Self>) {
        let mut writer = None;
        let mut is_quiet = true;
        for _ in 0..STEPS {
            let act = *fastrand::choice(&self.world.settings.acts).unwrap();
            println!("{:?} {act:?}, next call {}", clock::now(), self.world.witness.history().calls.len());
            let was_quiet = std::mem::take(&mut is_quiet);
            match act {
                Act::Small => self.call(0, 0, Duration::ZERO),
                Act::Put => self.call(length(), 0, Duration::ZERO),
                Act::Get => self.call(0, length(), Duration::ZERO),
                Act::Burst => (0..10).for_each(|_| self.call(9000, 9000, Duration::ZERO)),
                Act::Slow => self.call(10, 10, time(20)),
                Act::Download => self.download(),
                Act::Upload => {
                    // With up to 30 uploads, the connection's credit runs out too.
                    let most = if self.world.settings.has_small_quota && one_in(8) { 30 } else { 6 };
                    (0..fastrand::u8(1..most)).for_each(|_| self.upload());
                }
                Act::Write => {
                    let lengths = (0..fastrand::u8(1..5)).map(|_| if fastrand::bool() { 10 } else { length() });
                    writer = self.write(writer, lengths.collect()).await;
                }
                Act::Close => self.close(writer.take()),
                Act::SlowClose => self.close_slowly(writer.take()).await,
                Act::Cancel => {
                    let mut cancels = self.cancels.borrow_mut();
                    cancels.retain(|cancel| !cancel.is_closed());
                    fastrand::choice(0..cancels.len()).into_iter().for_each(|at| drop(cancels.swap_remove(at)));
                }
                Act::Token => self.renew_token(Duration::ZERO),
                Act::Intercept => self.world.witness.refuse_after(fastrand::usize(..5)),
                Act::Sleep => sleep(time(21)).await,
                Act::Idle => {
                    self.settle().await;
                    sleep(RECOVERY + time(25)).await;
                    is_quiet = true;
                }
                Act::ForgetSide => self.forget_side().await,
                fault => self.disturb(fault, was_quiet),
            }
            if fastrand::bool() {
                sleep(time(14)).await;
            }
        }
        self.close(writer);
        self.recover().await;
    }

    /// This excuses no error.
    async fn forget_side(&self) {
        self.settle().await;
        let held = self.world.network.borrow().held_until().max(self.world.paused_until.get());
        sleep(held.saturating_sub(clock::now()) + RECOVERY).await;
        let lasts = Duration::from_millis(fastrand::u64(..4000));
        self.world.network.borrow_mut().forget_side(lasts);
        sleep(lasts + RECOVERY).await;
    }

    fn renew_token(&self, delay: Duration) {
        self.channel.set_credentials(self.world.witness.next_token(delay));
        self.world.witness.history().note(Harm::Token, Duration::ZERO);
    }

    /// Checks that calls succeed again once the faults are over.
    async fn recover(self: &Rc<Self>) {
        let settings = &self.world.settings;
        let is_stalled = self.world.network.borrow().has_stalled();
        // A new token frees a channel from a stalled connection, unless it waits through outages. Without heartbeats, a call has to time
        // out too, which a relayed one may not do before its caller cancels it.
        if is_stalled && settings.outage_timeout.is_none() {
            self.renew_token(Duration::ZERO);
            _ = EchoClient::new(self.channel.clone()).echo(EchoRequest::default()).await;
        } else if is_stalled {
            self.world.network.borrow_mut().cut_stalled();
        }
        sleep(2 * AMPLE).await;
        let result = self.client.echo(EchoRequest::default()).await;
        result.expect("guarantee 5: the channel has not recovered");

        self.world.network.borrow_mut().cut_stalled();
        self.settle().await;
    }
}
