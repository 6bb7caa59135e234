//! The samples that share the name of a metric, which Prometheus calls a family.

use std::time::Duration;

use ucrpc_rpc::server::Histogram;

/// The upper limits of exported buckets are powers of two: 1 us to 8.4 s.
const LIMITS: u32 = 24;

/// Histograms do not tell longer times apart.
pub(crate) const LONGEST: Duration = Duration::from_micros(1 << LIMITS);

pub(super) type Labels = Vec<(&'static str, String)>;

/// Metrics with one name.
pub(super) struct Family {
    pub(super) name: String,
    pub(super) help: &'static str,
    pub(super) kind: &'static str,
    /// The end of the name, the labels and the value.
    pub(super) samples: Vec<(&'static str, Labels, f64)>,
}

pub(super) fn family(name: &str, help: &'static str, kind: &'static str) -> Family {
    Family { name: format!("ucrpc_{name}"), help, kind, samples: Vec::new() }
}

impl Family {
    pub(super) fn single(name: String, help: &'static str, kind: &'static str, value: f64) -> Self {
        Self { name, help, kind, samples: vec![("", Labels::new(), value)] }
    }

    pub(super) fn add_histogram(&mut self, labels: Labels, histogram: &Histogram) {
        let (mut buckets, mut below) = (histogram.buckets().peekable(), 0);
        let limits =
            (0..LIMITS).map(|power| (Duration::from_micros(1 << power), (f64::from(1 << power) / 1e6).to_string()));
        for (limit, le) in limits.chain([(Duration::MAX, "+Inf".to_owned())]) {
            while let Some((_, count)) = buckets.next_if(|(end, _)| *end <= limit) {
                below += count;
            }
            self.samples.push(("_bucket", and(&labels, "le", le), below as f64));
        }
        self.samples.push(("_sum", labels.clone(), histogram.total().as_secs_f64()));
        self.samples.push(("_count", labels, below as f64));
    }

    pub(super) fn add(&mut self, labels: Labels, value: u64) {
        self.samples.push(("", labels, value as f64));
    }

    pub(super) fn with(mut self, all: impl IntoIterator<Item = (Labels, u64)>) -> Self {
        all.into_iter().for_each(|(labels, value)| self.add(labels, value));
        self
    }
}

pub(super) fn and(labels: &Labels, name: &'static str, value: String) -> Labels {
    labels.iter().cloned().chain([(name, value)]).collect()
}
