//! A channel without connections: the real rule, and what its discovery task does around it.

use std::sync::Arc;

use fastrand::Rng;

use crate::balance::{Candidate, Choice, Load};
use crate::world::{MS, Ns};

#[derive(Clone, Copy, PartialEq)]
pub enum Rule {
    P2c,
    Turns,
    Random,
}

/// What a client knows of a server.
pub struct Link {
    pub load: Arc<Load>,
    pub weight: u32,
    pub near: bool,
    pub rtt: Ns,
    listed: bool,
    open: bool,
}

pub struct Client {
    pub links: Vec<Link>,
    pub table: Choice<usize>,
    next_table: Ns,
    stale: bool,
    /// Extra attempts that calls have earned.
    saved: f64,
    rng: Rng,
}

impl Client {
    pub fn new(servers: usize, rtt: Ns, mut rng: Rng) -> Self {
        let link = |_| Link { load: Arc::default(), weight: 1, near: false, rtt, listed: true, open: true };
        let table = Choice::new(Vec::new(), &mut rng);
        Self { links: (0..servers).map(link).collect(), table, next_table: 0, stale: true, saved: 20.0, rng }
    }

    pub fn earn(&mut self) {
        self.saved = (self.saved + 0.2).min(20.0);
    }

    pub fn spend(&mut self) -> bool {
        let has = self.saved >= 1.0;
        self.saved -= f64::from(has);
        has
    }

    /// The list of servers has changed.
    pub fn list(&mut self, is_listed: impl Fn(usize) -> bool) {
        self.links.iter_mut().enumerate().for_each(|(server, link)| link.listed = is_listed(server));
        self.stale = true;
    }

    pub fn connected(&mut self, server: usize, is_open: bool) {
        self.stale |= std::mem::replace(&mut self.links[server].open, is_open) != is_open;
        self.links[server].load.forget();
    }

    /// Picks a server for an attempt, if possible not one of those that the call has tried.
    pub fn pick(&mut self, rule: Rule, now: Ns, tried: &[usize]) -> Option<usize> {
        let takes_calls = |server: usize| self.links[server].listed && self.links[server].open;
        if self.stale && now >= self.next_table {
            let open = self.links.iter().enumerate().filter(|(server, _)| takes_calls(*server));
            let open = open.map(|(server, link)| Candidate::new(server, link.load.clone(), link.weight, link.near));
            (self.table, self.stale, self.next_table) = (Choice::new(open.collect(), &mut self.rng), false, now + MS);
            self.table.upkeep(0);
        }
        let chosen = [tried, &[]].into_iter().find_map(|tried| {
            let is_free = |server: &usize| takes_calls(*server) && !tried.contains(server);
            match rule {
                Rule::P2c => self.table.better_of_two(&mut self.rng, is_free),
                Rule::Turns if tried.is_empty() => self.table.in_turn(&mut self.rng, is_free),
                Rule::Turns | Rule::Random => self.table.by_weight(&mut self.rng, is_free),
            }
        });
        chosen.map(|chosen| chosen.server)
    }
}
