//! The rules by which a [`Relay`] treats side connections differently from main ones.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use testkit::relay::{Link, Pair, Party, Relay};

/// A read of up to this many bytes is only a server's frame that keeps a side connection alive, perhaps inside TLS.
const KEEP_ALIVE_LEN: usize = 48;

/// For how many milliseconds each read of up to 64 KiB waits on its way to the server, and to the client.
#[derive(Debug, Clone, Copy, Default)]
pub struct Delay {
    pub up: u64,
    pub down: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Delays {
    pub main: Delay,
    pub side: Delay,
    /// Every third side connection waits so many milliseconds longer.
    pub lag: u64,
}

pub struct Proxy {
    pub relay: Relay,
    /// The ports that main connections and side connections lead to.
    pub mains_to: AtomicU16,
    pub sides_to: AtomicU16,
    /// Unless it is 0, two of three side connections lead to this port instead, as behind a load balancer.
    pub others_to: AtomicU16,
    /// How many side connections have come.
    pub sides: AtomicUsize,
    /// The bytes that main connections and side connections have passed.
    pub on_main: AtomicUsize,
    pub on_sides: AtomicUsize,
    pub delays: Mutex<Delays>,
    /// Side connections with lower numbers drop all that they read, and count the bytes in `swallowed`.
    pub swallows_below: AtomicUsize,
    pub swallowed: AtomicUsize,
    connections: Mutex<Connections>,
}

#[derive(Default)]
struct Connections {
    /// Each side connection has its number, counted from 0, and each main connection `None`.
    all: Vec<(Option<usize>, Weak<Pair>)>,
    /// The number of the first side connection that is held.
    first_held: Option<usize>,
}

impl Connections {
    fn open(&self) -> impl Iterator<Item = (Option<usize>, Arc<Pair>)> {
        self.all.iter().filter_map(|(side, pair)| Some((*side, pair.upgrade().filter(|pair| !pair.is_cut())?)))
    }

    fn apply_hold(&self) {
        for (side, pair) in self.open() {
            let is_held = self.first_held.is_some() && side >= self.first_held;
            pair.hold_reads(is_held.then_some(KEEP_ALIVE_LEN + 1));
        }
    }
}

impl Proxy {
    pub fn start(to: u16) -> Arc<Self> {
        Arc::new_cyclic(|own: &Weak<Self>| {
            let own = own.clone();
            Self {
                relay: Relay::start(localhost(to), move |link| _ = own.upgrade().and_then(|own| own.serve(link))),
                mains_to: to.into(),
                sides_to: to.into(),
                others_to: 0.into(),
                sides: 0.into(),
                on_main: 0.into(),
                on_sides: 0.into(),
                delays: Mutex::default(),
                swallows_below: 0.into(),
                swallowed: 0.into(),
                connections: Mutex::default(),
            }
        })
    }

    /// While `holds` is true, side connections pass nothing but keep-alives.
    pub fn hold(&self, holds: bool) {
        self.hold_from(holds.then_some(0));
    }

    /// Holds the side connections from the number `first` on, including those that come later. `None` lets all go on.
    pub fn hold_from(&self, first: Option<usize>) {
        let mut connections = self.connections.lock().unwrap();
        connections.first_held = first;
        connections.apply_hold();
    }

    /// How many directions of side connections have bytes that are held.
    pub fn held(&self) -> usize {
        self.connections.lock().unwrap().open().map(|(_, pair)| pair.held()).sum()
    }

    pub fn cut_mains(&self) {
        self.cut(false, usize::MAX);
    }

    pub fn cut_sides(&self) {
        self.cut(true, usize::MAX);
    }

    pub fn cut_oldest_side(&self) {
        self.cut(true, 1);
    }

    fn cut(&self, are_sides: bool, most: usize) {
        let connections = self.connections.lock().unwrap();
        connections.open().filter(|(side, _)| side.is_some() == are_sides).take(most).for_each(|(_, pair)| pair.cut());
    }

    fn serve(&self, link: Link) -> Option<()> {
        let is_side = link.magic()? == *b"UCRS";

        // Under this lock, a cut or a hold reaches every connection that `sides` has counted.
        let mut connections = self.connections.lock().unwrap();
        let side = is_side.then(|| self.sides.fetch_add(1, SeqCst));
        let port = match side {
            Some(number) if number % 3 < 2 && self.others_to.load(SeqCst) > 0 => &self.others_to,
            Some(_) => &self.sides_to,
            None => &self.mains_to,
        };
        let pair = link.into_pair_with(localhost(port.load(SeqCst)))?;
        connections.all.push((side, Arc::downgrade(&pair)));
        connections.apply_hold();
        drop(connections);

        pair.forward_through(|sender, bytes| self.filter(side, sender, bytes));
        Some(())
    }

    fn filter(&self, side: Option<usize>, sender: Party, bytes: &mut Vec<u8>) {
        let is_side = side.is_some();
        if side.is_some_and(|number| number < self.swallows_below.load(SeqCst)) {
            self.swallowed.fetch_add(bytes.len(), SeqCst);
            bytes.clear();
            return;
        }
        let passed = if is_side { &self.on_sides } else { &self.on_main };
        passed.fetch_add(bytes.len(), SeqCst);

        let delays = *self.delays.lock().unwrap();
        let lag = if side.is_some_and(|number| number % 3 == 1) { delays.lag } else { 0 };
        let Delay { up, down } = if is_side { delays.side } else { delays.main };
        std::thread::sleep(Duration::from_millis(lag + if sender == Party::Client { up } else { down }));
    }
}

fn localhost(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}
