//! The relay between the client and the server of a session with a fault.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use testkit::relay::{Pair, Party, Relay};
use ucrpc::Channel;

use crate::sides::proxy::Delays;

pub struct Network {
    relay: Relay,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    pairs: Vec<Weak<Pair>>,
    /// The number of the main connection. Later ones count as side connections.
    main: usize,
    delays: Delays,
    /// What each new connection suffers at once.
    holds_closes: bool,
    is_down: bool,
}

impl State {
    fn pairs(&self) -> Vec<Arc<Pair>> {
        self.pairs.iter().filter_map(Weak::upgrade).collect()
    }

    fn delay(&self, number: usize, sender: Party) -> Duration {
        let Delays { main, side, lag } = self.delays;
        let (delay, lag) = if number > self.main { (side, if number % 3 == 1 { lag } else { 0 }) } else { (main, 0) };
        Duration::from_millis(lag + if sender == Party::Client { delay.up } else { delay.down })
    }
}

impl Network {
    pub fn start(port: u16) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let relay = Relay::start(format!("127.0.0.1:{port}"), move |link| {
            let Some(pair) = link.into_pair() else { return };
            let mut state = shared.lock().unwrap();
            state.pairs.push(Arc::downgrade(&pair));
            pair.hold_close(state.holds_closes);
            if state.is_down {
                pair.lose_packets();
            }

            drop(state);
            pair.forward(|sender| shared.lock().unwrap().delay(pair.number(), sender));
        });
        Self { relay, state }
    }

    pub fn port(&self) -> u16 {
        self.relay.address().rsplit(':').next().unwrap().parse().unwrap()
    }

    /// Notes which connection the channel uses now. One over shared memory has left the relay.
    pub fn find_main(&self, channel: &Channel) {
        let local = channel.connection_infos().pop().and_then(|info| info.local);
        let mut state = self.state.lock().unwrap();
        let main = state.pairs().into_iter().find(|pair| local.is_some() && pair.client_address() == local);
        state.main = main.map_or(0, |pair| pair.number());
    }

    /// The open main connection, or else the open side connections.
    pub fn pairs(&self, are_sides: bool) -> Vec<Arc<Pair>> {
        let state = self.state.lock().unwrap();
        let mut pairs = state.pairs();
        pairs.retain(|pair| if are_sides { pair.number() > state.main } else { pair.number() == state.main });
        pairs
    }

    pub fn set_delays(&self, delays: Delays) {
        self.state.lock().unwrap().delays = delays;
    }

    pub fn hold_closes(&self, holds: bool) {
        let mut state = self.state.lock().unwrap();
        state.holds_closes = holds;
        state.pairs().iter().for_each(|pair| pair.hold_close(holds));
    }

    /// Loses the packets of all connections, until [`Self::repair`] is called.
    pub fn begin_outage(&self) {
        let mut state = self.state.lock().unwrap();
        state.is_down = true;
        state.pairs().iter().for_each(|pair| pair.lose_packets());
    }

    /// Lets all connections deliver their data again.
    pub fn repair(&self) {
        let mut state = self.state.lock().unwrap();
        state.is_down = false;
        for pair in state.pairs() {
            pair.deliver_packets();
            pair.hold_data(false);
        }
    }
}
