//! The credit of a connection, in both directions.

mod growth;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, Semaphore};
use ucrpc_transport::{
    __private::{Mutex, window::Reader},
    Dispatcher, Sender,
};

use super::allowance::Allowance;
use super::outlet::Outlet;
use crate::mux::reading::Reading;
use crate::mux::received::{AtLimit, Budget, FRAME_COST};
use crate::tunnel::config::TunnelConfig;
use crate::tunnel::keepalive::Keepalive;
use crate::wire::control::Control;
use crate::wire::stream::StreamConfig;
use crate::{Code, Status};

/// What a writer has at first, bytes. It is part of the wire format.
pub(super) const CREDIT: u64 = 8 << 20;

/// A writer reports whenever it has spent this much.
const REPORT_STEP: u64 = CREDIT / 4;

/// The most that one message takes. With less than a step unreported, there is always enough for it.
const MAX_PRICE: u64 = CREDIT - REPORT_STEP;

/// What may arrive without room. It exceeds the credit, because a report can overtake the messages of cancelled writers.
const MAX_OVERDRAFT: u64 = 3 * CREDIT;

/// The range of narrow windows.
const MIN_WINDOW: u64 = 2 << 20;
const MAX_NARROW: u64 = 16 << 20;

/// The least data in a message: the prefix of an empty one of gRPC. The tunnel adds a byte to it.
const SHORTEST: u64 = 5;

/// How often a reader without room looks whether other connections or dropped streams have made some.
const RETRY: Duration = Duration::from_millis(100);

/// How far this side's streams may write ahead.
#[derive(Clone, Copy)]
pub(super) struct Windows {
    narrow: u64,
    wide: u64,
}

/// The window that has room for `data` bytes of gRPC, however short its messages are.
fn wide(data: u64) -> u64 {
    (data + data / SHORTEST).max(MIN_WINDOW)
}

/// What a connection of tonic's tunnel has beyond an ordinary one.
pub(crate) struct Link {
    config: Arc<TunnelConfig>,
    outlet: Arc<Outlet>,
    keepalive: Arc<Keepalive>,
    has_announced: AtomicBool,
    /// Set by the peer's settings.
    windows: OnceLock<Windows>,

    credit: Semaphore,
    allowance: Mutex<Allowance>,
    /// A message has found no credit since the last refund.
    has_waited: AtomicBool,
    /// The credit of the messages that have left, and how much of it the peer has refunded.
    spent: AtomicU64,
    refunded: AtomicU64,
    /// Keeps the reports in order.
    reporting: Mutex<()>,
    is_wide: AtomicBool,
    pub(super) widened: Notify,

    pub(super) budget: Arc<Budget>,
    reading: Arc<Reading>,
    ledger: Mutex<Ledger>,
    /// The peer has to be told when there is room.
    is_holding_back: AtomicBool,
}

/// What this side has told the peer's writers.
#[derive(Default)]
struct Ledger {
    /// The report that has had no refund.
    owed: Option<u64>,
    /// The last one that has had one.
    refunded: u64,
    /// Decides the size of their credit, once they have asked for more.
    policy: Option<Reader>,
    /// The bytes that it has added.
    grown: u64,
    is_narrow: bool,
    /// The cost of what has arrived without room since the last refund.
    overdraft: u64,
    has_timer: bool,
}

impl Link {
    pub(in crate::mux) fn new(config: Arc<TunnelConfig>, sender: &Sender, reading: Arc<Reading>) -> Arc<Self> {
        let outlet = Outlet::new(sender.clone());
        let budget = match &config.unread {
            Some(limit) => limit.0.clone(),
            None => Budget::of(&sender.dispatcher(), AtLimit::WritersWait),
        };
        Arc::new(Self {
            config,
            keepalive: Keepalive::new(outlet.clone()),
            outlet,
            has_announced: AtomicBool::new(false),
            windows: OnceLock::new(),
            credit: Semaphore::new(CREDIT as usize),
            allowance: Mutex::new(Allowance::new(CREDIT)),
            has_waited: AtomicBool::new(false),
            spent: AtomicU64::new(0),
            refunded: AtomicU64::new(0),
            reporting: Mutex::default(),
            is_wide: AtomicBool::new(true),
            widened: Notify::new(),
            budget,
            reading,
            ledger: Mutex::default(),
            is_holding_back: AtomicBool::new(false),
        })
    }

    /// Sends this side's settings, once. A client does so before its first stream, and a server in reply.
    pub(crate) fn announce(&self) {
        if !self.has_announced.swap(true, SeqCst) {
            self.outlet.send(Control::Settings, self.config.stream_window.into());
        }
    }

    pub(super) fn on_settings(&self, window: u64) {
        let window = window.min(u32::MAX.into());
        let narrow = window.min(self.config.stream_window.into()).clamp(MIN_WINDOW, MAX_NARROW);
        _ = self.windows.set(Windows { narrow, wide: wide(window) });
        self.announce();
    }

    pub(super) fn windows(&self) -> Option<Windows> {
        self.windows.get().copied()
    }

    pub(super) fn window_now(&self, windows: Windows) -> u64 {
        if self.is_wide.load(SeqCst) { windows.wide } else { windows.narrow }
    }

    /// Gives a new stream the windows of the two readers.
    pub(in crate::mux) fn configure(&self, stream: &mut StreamConfig) {
        stream.grows = false;
        let Some(windows) = self.windows() else { return };
        stream.window = windows.wide;
        stream.wide_window = 0;
        stream.max_unconsumed += wide(self.config.stream_window.into());
    }

    /// Starts the keepalive, if the program has set one.
    pub(crate) fn keep_alive(self: &Arc<Self>, has_calls: impl Fn() -> bool + Send + 'static) {
        let Some(pings) = self.config.pings else { return };
        let this = Arc::downgrade(self);
        let is_understood = move || this.upgrade().is_some_and(|this| this.windows().is_some());
        let is_wanted = move || is_understood() && (pings.while_idle || has_calls());
        self.config.runtime.spawn(self.keepalive.clone().run(pings, self.config.has_given_up.clone(), is_wanted));
    }

    /// Notes a frame that a peer sends even if its runtime is stuck, so that it postpones no ping.
    pub(crate) fn note_automatic_frame(&self) {
        self.keepalive.automatic_frames.fetch_add(1, SeqCst);
    }

    /// The reason for the connection's end, if the keepalive has ended it.
    pub(crate) fn expiry(&self) -> Option<Status> {
        let text = "the peer's runtime has not answered a keepalive ping in time";
        self.keepalive.has_expired.load(SeqCst).then(|| Status::new(Code::ETIMEDOUT, text))
    }

    pub(super) fn on_control(self: &Arc<Self>, control: Control, number: u64) {
        match control {
            Control::Wide => {
                if !self.is_wide.swap(number != 0, SeqCst) && number != 0 {
                    self.widened.notify_waiters();
                }
            }
            Control::Spent => {
                self.ledger.lock().owed = Some(number);
                self.review();
            }
            Control::Refund => {
                let total = number.min(self.spent.load(SeqCst));
                self.on_refund(total.saturating_sub(self.refunded.fetch_max(total, SeqCst)), total);
            }
            Control::Limited | Control::Resize | Control::Resized => {
                control.note(number).into_iter().for_each(|note| self.on_note(note));
            }
            Control::Ping => self.keepalive.on_ping(number, &self.config.runtime),
            Control::Pong => self.keepalive.on_pong(number),
            Control::Settings | Control::Blocked | Control::Pass => {}
        }
    }

    pub(super) fn try_spend(self: &Arc<Self>, cost: u64) -> Option<Spending> {
        let price = cost.min(MAX_PRICE);
        self.credit.try_acquire_many(price as u32).ok()?.forget();
        Some(Spending { link: self.clone(), price })
    }

    pub(super) async fn spend(self: &Arc<Self>, cost: u64) -> Option<Spending> {
        let price = cost.min(MAX_PRICE);
        self.has_waited.store(true, SeqCst);
        self.credit.acquire_many(price as u32).await.ok()?.forget();
        Some(Spending { link: self.clone(), price })
    }

    /// Counts as HTTP/2 does, except that no message is free.
    fn is_within_window(&self) -> bool {
        let messages = self.reading.unread.load(SeqCst);
        let data = self.reading.cost.load(SeqCst).saturating_sub(messages * (FRAME_COST + 1));
        data.max(messages * SHORTEST) < self.config.connection_window.into()
    }

    pub(super) fn has_room(&self) -> bool {
        self.budget.has_room_beside(self.config.connection_window.into()) || self.is_within_window()
    }

    /// Counts a frame for which there is no room. Returns false if the peer's credit cannot explain it.
    pub(super) fn overdraw(&self, cost: u64) -> bool {
        let mut ledger = self.ledger.lock();
        ledger.overdraft += cost;
        ledger.overdraft <= MAX_OVERDRAFT + 2 * ledger.grown
    }

    /// The application has taken a message.
    pub(super) fn on_taken(self: &Arc<Self>) {
        if self.is_holding_back.load(SeqCst) {
            self.review();
        }
    }

    /// Tells the peer how much room there is, if that is news.
    fn review(self: &Arc<Self>) {
        let mut ledger = self.ledger.lock();
        let is_narrow = wide(self.config.stream_window.into()) > MIN_WINDOW && !self.is_within_window();
        if std::mem::replace(&mut ledger.is_narrow, is_narrow) != is_narrow {
            self.outlet.send(Control::Wide, (!is_narrow).into());
        }
        let mut refund = 0;
        if let Some(spent) = ledger.owed.take_if(|_| self.has_room()) {
            ledger.overdraft = 0;
            refund = spent.saturating_sub(std::mem::replace(&mut ledger.refunded, spent));
            self.outlet.send(Control::Refund, spent);
        }
        self.review_credit(&mut ledger, refund);

        let is_holding_back = is_narrow || ledger.owed.is_some();
        self.is_holding_back.store(is_holding_back, SeqCst);
        if (is_holding_back || ledger.grown > 0) && !std::mem::replace(&mut ledger.has_timer, true) {
            drop(ledger);
            let this = Arc::downgrade(self);
            let dispatcher = self.outlet.sender.dispatcher();
            dispatcher.clone().spawn_task(move || Self::review_later(this, dispatcher));
        }
    }

    async fn review_later(this: Weak<Self>, dispatcher: Dispatcher) {
        dispatcher.sleep_until(Instant::now() + RETRY).await;
        let Some(this) = this.upgrade() else { return };
        if this.outlet.sender.is_open() {
            this.ledger.lock().has_timer = false;
            this.review();
        } else {
            // The application may keep the link for long, and the reserve must not wait for that.
            this.ledger.lock().policy = None;
        }
    }
}

/// The credit of one message. It counts as spent when this is dropped, so that no report overtakes its messages.
pub(crate) struct Spending {
    link: Arc<Link>,
    price: u64,
}

impl Drop for Spending {
    fn drop(&mut self) {
        let link = &self.link;
        let before = link.spent.fetch_add(self.price, SeqCst);
        if before / REPORT_STEP != (before + self.price) / REPORT_STEP {
            let _order = link.reporting.lock();
            link.outlet.send(Control::Spent, link.spent.load(SeqCst));
        }
    }
}
