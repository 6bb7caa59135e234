//! What a run has shown.

use std::ops::Range;

use crate::world::{MS, Ns, World};

impl World {
    /// The mean or a quantile of the milliseconds of calls that began between two times. Unfinished ones count.
    pub fn took(&self, times: Range<Ns>, quantile: impl Into<Option<f64>>) -> f64 {
        let these = self.calls.iter().filter(|c| times.contains(&c.at));
        let mut all: Vec<f64> = these.map(|c| c.took.unwrap_or(self.now - c.at) as f64 / 1e6).collect();
        all.sort_unstable_by(f64::total_cmp);
        let mean = all.iter().sum::<f64>() / all.len() as f64;
        quantile.into().map_or(mean, |quantile| all[(all.len() as f64 * quantile) as usize])
    }

    /// The percentage of the attempts that went to some servers.
    pub fn share(&self, times: Range<Ns>, servers: Range<usize>) -> f64 {
        let these = self.attempts[self.attempts.partition_point(|a| a.at < times.start)..]
            .iter()
            .take_while(|a| a.at < times.end);
        let (all, hits) = these.fold((0, 0), |n, a| (n.0 + 1, n.1 + i32::from(servers.contains(&a.server))));
        100.0 * f64::from(hits) / f64::from(all)
    }

    pub fn failed(&self) -> f64 {
        self.calls.iter().filter(|c| c.took.is_some() && !c.ok).count() as f64
    }

    /// The percentage of the calls that began between two times, and have not succeeded.
    pub fn lost(&self, times: Range<Ns>) -> f64 {
        let these = self.calls.iter().filter(|c| times.contains(&c.at));
        100.0 * these.clone().filter(|c| !c.ok).count() as f64 / these.count() as f64
    }

    /// Seconds until some servers get 0.7 of their part again.
    pub fn back(&self, from: Ns, servers: Range<usize>) -> f64 {
        let fair = 70.0 * servers.len() as f64 / self.servers.len() as f64;
        let is_back = |t: &Ns| self.share(from + t * 100 * MS..from + (t + 5) * 100 * MS, servers.clone()) > fair;
        (0..125).find(is_back).map_or(f64::INFINITY, |t| t as f64 / 10.0)
    }
}
