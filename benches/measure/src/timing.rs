//! Counting and timing of calls.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;

use crate::Figures;

/// The longest latency that is told apart from longer ones, nanoseconds: an hour.
const LONGEST: u64 = 3_600_000_000_000;
/// How many different error texts are kept.
const ERROR_TEXTS: usize = 16;

/// What a measurement found.
#[derive(Debug)]
pub struct Tally {
    /// In nanoseconds.
    latencies: Histogram<u64>,
    /// Calls or messages that succeeded.
    pub count: u64,
    /// Calls at a fixed rate that were due but never made.
    pub unsent: u64,
    /// How often each error occurred.
    pub errors: BTreeMap<String, u64>,
    /// From the start to the last response.
    pub elapsed: Duration,
}

impl Default for Tally {
    fn default() -> Self {
        let latencies = Histogram::new_with_max(LONGEST, 3).expect("the bounds are valid");
        Self { latencies, count: 0, unsent: 0, errors: BTreeMap::new(), elapsed: Duration::ZERO }
    }
}

impl Tally {
    /// Adds a latency to the percentiles.
    #[inline]
    pub fn time(&mut self, latency: Duration) {
        self.latencies.saturating_record(latency.as_nanos() as u64);
    }

    /// Counts a call that failed.
    pub fn error(&mut self, text: String) {
        let is_known = self.errors.contains_key(&text) || self.errors.len() < ERROR_TEXTS;
        *self.errors.entry(if is_known { text } else { "other errors".to_owned() }).or_default() += 1;
    }

    /// A percentile of the latencies in microseconds, or `None` if nothing was timed.
    pub fn percentile(&self, percentile: f64) -> Option<f64> {
        (!self.latencies.is_empty()).then(|| self.latencies.value_at_percentile(percentile) as f64 / 1e3)
    }

    /// Successes per second.
    pub fn rate(&self) -> f64 {
        if self.elapsed.is_zero() { 0.0 } else { self.count as f64 / self.elapsed.as_secs_f64() }
    }
}

/// Times the round trips of one caller in a closed loop, where each response starts the next request.
pub struct RoundTrips {
    tally: Tally,
    start: Instant,
    warm: Instant,
    end: Instant,
}

impl RoundTrips {
    /// Starts with a warm-up of a quarter of `time`, which is not counted.
    pub fn begin(time: Duration) -> Self {
        Self::after(Instant::now() + time / 4, time)
    }

    /// Counts the round trips that end after `warm`, for `time`.
    pub fn after(warm: Instant, time: Duration) -> Self {
        Self { tally: Tally::default(), start: Instant::now(), warm, end: warm + time }
    }

    /// Records the round trip that ends now. The next one starts now. Returns `false` when the time is up, and then at least one
    /// was counted.
    pub fn record(&mut self) -> bool {
        let now = Instant::now();
        if now >= self.warm {
            self.tally.time(now - self.start);
            self.tally.count += 1;
            self.tally.elapsed = now - self.warm;
        }
        self.start = now;
        now < self.end
    }

    /// Adds the round trips of another caller that had the same `warm`.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.tally.latencies.add(other.tally.latencies).expect("the bounds are equal");
        self.tally.count += other.tally.count;
        self.tally.elapsed = self.tally.elapsed.max(other.tally.elapsed);
        self
    }

    /// `p50_us`, `p99_us`, `rate` and `count`.
    pub fn figures(&self) -> Figures {
        let [p50, p99] = [50.0, 99.0].map(|percentile| self.tally.percentile(percentile).unwrap_or_default());
        let all = [("p50_us", p50), ("p99_us", p99), ("rate", self.tally.rate()), ("count", self.tally.count as f64)];
        all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// The middle value, or the mean of the two in the middle.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let (low, high) = (sorted.len().checked_sub(1)? / 2, sorted.len() / 2);
    Some((sorted[low] + sorted[high]) / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_is_the_middle_or_the_mean_of_the_middle_two() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }

    #[test]
    fn the_warm_up_is_not_counted() {
        let mut trips = RoundTrips::begin(Duration::from_secs(60));
        assert!(trips.record());
        assert_eq!(trips.tally.percentile(50.0), None);
        let mut trips = RoundTrips::begin(Duration::ZERO);
        std::thread::sleep(Duration::from_millis(2));
        assert!(!trips.record());
        assert!(trips.figures()["p50_us"] >= 2000.0);
    }

    #[test]
    fn callers_add_their_calls_and_share_their_time() {
        let caller = |latency, seconds| {
            let mut trips = RoundTrips::begin(Duration::ZERO);
            trips.tally.time(Duration::from_micros(latency));
            (trips.tally.count, trips.tally.elapsed) = (100, Duration::from_secs(seconds));
            trips
        };
        let figures = caller(2, 4).and(caller(1, 2)).figures();
        assert_eq!([figures["rate"], figures["p50_us"], figures["p99_us"]], [50.0, 1.0, 2.0]);
    }

    #[test]
    fn errors_are_counted_by_text_and_the_number_of_texts_is_limited() {
        let mut tally = Tally::default();
        (0..100).for_each(|i| tally.error(format!("error {i}")));
        tally.error("error 3".to_owned());
        let all: u64 = tally.errors.values().sum();
        assert_eq!((all, tally.errors["error 3"], tally.errors["other errors"]), (101, 2, 84));
    }
}
