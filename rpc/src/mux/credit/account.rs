//! The credit of a connection, in both directions.

mod growth;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use ucrpc_transport::__private::Mutex;
use ucrpc_transport::__private::window::{Note, Reader, Writer};
use ucrpc_transport::Dispatcher;

use super::outlet::Outlet;
use super::terms::{CREDIT, MAX_PRICE, REPORT_STEP, Terms};
use crate::mux::reading::Reading;
use crate::mux::received::{Budget, FRAME_COST};
use crate::wire::control::Control;

/// What may arrive without room. It exceeds the credit, because a report can overtake the messages of cancelled writers.
const MAX_OVERDRAFT: u64 = 3 * CREDIT;

/// The least data in a message: the prefix of an empty one of gRPC. The tunnel adds a byte to it.
pub(super) const SHORTEST: u64 = 5;

/// How often a reader without room looks whether other connections or dropped streams have made some.
const RETRY: Duration = Duration::from_millis(100);

/// The credit that a message of `len` bytes takes.
#[inline]
fn price(len: usize) -> u64 {
    (len as u64 + FRAME_COST).min(MAX_PRICE)
}

pub(in crate::mux) struct Credit {
    terms: Terms,
    outlet: Arc<Outlet>,

    /// The credit of all messages that streams have written, and how high that may get. The limit is 0 until the writers have credit.
    taken: AtomicU64,
    limit: AtomicU64,
    /// The credit of those that the transport has.
    spent: AtomicU64,
    /// Keeps the reports in order.
    reporting: Mutex<()>,
    writers: Mutex<Writers>,

    pub(super) budget: Arc<Budget>,
    reading: Arc<Reading>,
    ledger: Mutex<Ledger>,
    /// The peer has to be told when there is room.
    is_holding_back: AtomicBool,
    /// A client has opened a stream that names its kind.
    has_accepted: AtomicBool,
}

/// What the peer has told this side's writers.
struct Writers {
    refunded: u64,
    /// Has the size of their credit.
    policy: Writer,
    /// The confirmation of a smaller size, which waits until the excess has returned.
    confirmation: Option<Note>,
    /// The ids of the streams that wait, with their tickets.
    waiting: FxHashMap<i64, u64>,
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

impl Credit {
    pub(super) fn new(terms: Terms, outlet: Arc<Outlet>, budget: Arc<Budget>, reading: Arc<Reading>) -> Arc<Self> {
        let writers =
            Writers { refunded: 0, policy: Writer::new(CREDIT), confirmation: None, waiting: FxHashMap::default() };
        Arc::new(Self {
            terms,
            outlet,
            taken: AtomicU64::new(0),
            limit: AtomicU64::new(0),
            spent: AtomicU64::new(0),
            reporting: Mutex::default(),
            writers: Mutex::new(writers),
            budget,
            reading,
            ledger: Mutex::default(),
            is_holding_back: AtomicBool::new(false),
            has_accepted: AtomicBool::new(false),
        })
    }

    /// Lets this side's writers begin without a refund.
    pub(super) fn presume(&self) {
        self.limit.fetch_max(CREDIT, SeqCst);
    }

    /// Lets the peer's writers begin without a refund.
    pub(in crate::mux) fn concede(&self) {
        self.reading.has_credit.store(true, SeqCst);
    }

    /// On a server: a client opens a stream. Its writers begin with the first refund.
    pub(in crate::mux) fn on_accepted(self: &Arc<Self>) {
        if self.has_accepted.load(SeqCst) {
            return;
        }
        self.presume();
        self.ledger.lock().owed.get_or_insert(0);
        self.review();
        self.has_accepted.store(true, SeqCst);
    }

    /// Handles a frame of the peer. Returns the ids of the streams that may have credit again, those that have waited longest first.
    pub(super) fn on_control(self: &Arc<Self>, control: Control, number: u64) -> Vec<i64> {
        match control {
            Control::Spent => {
                self.ledger.lock().owed = Some(number);
                self.review();
            }
            Control::Refund => return self.on_refund(number.min(self.spent.load(SeqCst))),
            Control::Limited => self.on_limited(),
            Control::Resize => return self.on_resize(number),
            Control::Resized => self.ledger.lock().policy.iter_mut().for_each(Reader::on_resized),
            _ => {}
        }
        Vec::new()
    }

    /// Returns true if a stream with this `window` may write a message of `len` bytes. Threads that ask at the same time may exceed
    /// the credit by one message each.
    #[inline]
    pub(super) fn covers(&self, len: usize, window: u64) -> bool {
        let (wanted, limit) = (self.taken.load(SeqCst) + price(len), self.limit.load(SeqCst));
        wanted <= limit || (limit > 0 && wanted - limit <= window.saturating_mul(self.terms.extra_windows))
    }

    /// Returns true if the writers have used all credit, so that a refund will follow.
    pub(super) fn is_used_up(&self) -> bool {
        self.taken.load(SeqCst) >= self.limit.load(SeqCst)
    }

    /// A number that orders the messages that wait for credit. A stream that has just written gets a higher one than those that waited.
    pub(super) fn ticket(&self) -> u64 {
        self.taken.load(SeqCst)
    }

    /// Lets the next refund name this stream. Ask [`Self::covers`] again afterwards, because one may have come meanwhile.
    pub(super) fn wait(&self, stream: i64, ticket: u64) {
        self.writers.lock().waiting.insert(stream, ticket);
    }

    /// The stream waits no longer.
    pub(in crate::mux) fn forget(&self, stream: i64) {
        self.writers.lock().waiting.remove(&stream);
    }

    /// Counts as HTTP/2 does, except that no message is free.
    fn is_within_window(&self) -> bool {
        let messages = self.reading.unread.load(SeqCst);
        let data = self.reading.cost.load(SeqCst).saturating_sub(messages * (FRAME_COST + 1));
        data.max(messages * SHORTEST) < self.terms.window
    }

    pub(super) fn has_room(&self) -> bool {
        if !self.reading.has_credit.load(SeqCst) {
            return self.budget.admits_connection();
        }
        self.budget.has_room_beside(self.terms.window) || self.is_within_window()
    }

    /// Counts a frame for which there is no room. Returns false if the peer's credit cannot explain it.
    pub(super) fn overdraw(&self, cost: u64) -> bool {
        let mut ledger = self.ledger.lock();
        ledger.overdraft += cost;
        ledger.overdraft <= MAX_OVERDRAFT + 2 * ledger.grown
    }

    /// The application has taken a message.
    pub(in crate::mux) fn on_taken(self: &Arc<Self>) {
        if self.is_holding_back.load(SeqCst) {
            self.review();
        }
    }

    /// Tells the peer how much room there is, if that is news.
    fn review(self: &Arc<Self>) {
        let mut ledger = self.ledger.lock();
        let is_narrow = self.terms.may_narrow && !self.is_within_window();
        if std::mem::replace(&mut ledger.is_narrow, is_narrow) != is_narrow {
            self.outlet.send(Control::Wide, (!is_narrow).into());
        }
        let mut refund = 0;
        if let Some(spent) = ledger.owed.take_if(|_| self.has_room()) {
            self.concede();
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
            // The application may keep the credit for long, and the reserve must not wait for that.
            this.ledger.lock().policy = None;
        }
    }
}

/// The credit of a stream's messages that are still in its outbox. It is reported afterwards, so that no report overtakes them.
#[derive(Default)]
pub(in crate::mux) struct Unreported {
    credit: Option<Arc<Credit>>,
    price: u64,
}

impl Unreported {
    /// Takes credit for a message of `len` bytes.
    #[inline]
    pub(super) fn add(&mut self, credit: &Arc<Credit>, len: usize) {
        self.credit.get_or_insert_with(|| credit.clone());
        credit.taken.fetch_add(price(len), SeqCst);
        self.price += price(len);
    }

    /// The outbox is empty.
    #[inline]
    pub(in crate::mux) fn report(&mut self) {
        let Some(credit) = self.credit.as_ref().filter(|_| self.price > 0) else { return };
        let price = std::mem::take(&mut self.price);
        let before = credit.spent.fetch_add(price, SeqCst);
        if before % REPORT_STEP + price >= REPORT_STEP {
            std::hint::cold_path();
            let _order = credit.reporting.lock();
            credit.outlet.send(Control::Spent, credit.spent.load(SeqCst));
        }
    }
}

impl Drop for Unreported {
    fn drop(&mut self) {
        self.report();
    }
}
