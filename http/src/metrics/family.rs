//! The samples that share the name of a metric, which Prometheus calls a family.

use std::time::Duration;

use prometheus::{
    TextEncoder,
    proto::{self, Bucket, Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType},
};
use ucrpc_rpc::server::Histogram;

/// The upper limits of exported buckets are powers of two: 1 us to 8.4 s.
const LIMITS: u32 = 24;

/// Histograms do not tell longer times apart.
pub(crate) const LONGEST: Duration = Duration::from_micros(1 << LIMITS);

pub(super) type Labels = Vec<(&'static str, String)>;

/// Metrics with one name.
pub(super) struct Family(pub(super) MetricFamily);

/// An empty family with ucrpc's prefix before its name.
pub(super) fn family(name: &str, help: &str, kind: MetricType) -> Family {
    Family::new(format!("ucrpc_{name}"), help, kind)
}

impl Family {
    pub(super) fn new(name: String, help: &str, kind: MetricType) -> Self {
        let mut family = MetricFamily::default();
        family.set_name(name);
        family.set_help(help.trim().to_owned());
        family.set_field_type(kind);
        Self(family)
    }

    pub(super) fn single(name: String, help: &str, kind: MetricType, value: f64) -> Self {
        let mut family = Self::new(name, help, kind);
        family.add(Labels::new(), value);
        family
    }

    /// Adds a sample to a counter or a gauge.
    pub(super) fn add(&mut self, labels: Labels, value: f64) {
        let mut metric = metric(labels);
        if self.0.get_field_type() == MetricType::COUNTER {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
        self.0.mut_metric().push(metric);
    }

    pub(super) fn with(mut self, all: impl IntoIterator<Item = (Labels, u64)>) -> Self {
        all.into_iter().for_each(|(labels, value)| self.add(labels, value as f64));
        self
    }

    pub(super) fn add_histogram(&mut self, labels: Labels, histogram: &Histogram) {
        let (mut fine, mut below) = (histogram.buckets().peekable(), 0);
        let bucket = |power: u32| {
            while let Some((_, count)) = fine.next_if(|(end, _)| *end <= Duration::from_micros(1 << power)) {
                below += count;
            }
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(f64::from(1 << power) / 1e6);
            bucket.set_cumulative_count(below);
            bucket
        };

        let (mut coarse, mut metric) = (proto::Histogram::default(), metric(labels));
        coarse.set_bucket((0..LIMITS).map(bucket).collect());
        coarse.set_sample_count(histogram.buckets().map(|(_, count)| count).sum());
        coarse.set_sample_sum(histogram.total().as_secs_f64());
        metric.set_histogram(coarse);
        self.0.mut_metric().push(metric);
    }

    /// The family in Prometheus's text format.
    pub(super) fn text(&self) -> String {
        // The encoder refuses a family without samples. Its type alone tells the writer of a query that the name is right.
        let declared =
            |_| format!("# TYPE {} {}\n", self.0.name(), format!("{:?}", self.0.get_field_type()).to_lowercase());
        TextEncoder.encode_to_string(std::slice::from_ref(&self.0)).unwrap_or_else(declared)
    }
}

fn metric(labels: Labels) -> Metric {
    let pair = |(name, value): (&str, String)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value);
        pair
    };
    Metric::from_label(labels.into_iter().map(pair).collect())
}

pub(super) fn and(labels: &Labels, name: &'static str, value: String) -> Labels {
    labels.iter().cloned().chain([(name, value)]).collect()
}
