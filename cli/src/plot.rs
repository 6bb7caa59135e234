//! Diagrams of latency and throughput by message size.

use std::path::Path;

use measure::plot::Panel;

use crate::{
    Done,
    exit::{Exit, Failure},
    measurement::{Mode, Point},
};

/// Draws diagrams next to each other.
pub(crate) fn draw(file: &Path, title: &str, subtitle: &str, panels: &[Panel]) -> Done {
    let failed = |error| Failure::new(Exit::Failed, format!("cannot draw {}: {error}", file.display()));
    measure::plot::draw(file, title, subtitle, panels).map_err(failed)
}

/// Draws the points of `perf client`.
pub(crate) fn points(file: &Path, points: &[Point], address: &str) -> Done {
    type Value = fn(&Point) -> Option<f64>;
    let mut latency = Panel::new("Latency", "us");
    let mut throughput = Panel::new("Throughput", "MB/s");
    let by_size = |value: Value| points.iter().filter_map(move |point| Some((point.size as f64, value(point)?)));
    let percentiles: [(&str, Value); 3] =
        [("p50", |point| point.p50_us), ("p99", |point| point.p99_us), ("p99.9", |point| point.p999_us)];
    for (colour, (name, value)) in percentiles.iter().enumerate() {
        latency.add(name, colour, false, by_size(*value));
    }
    throughput.add("MB/s", 4, false, by_size(|point| Some(point.mb_s)));
    let Some(first) = points.first() else { return Ok(()) };
    let title =
        format!("ucrpc perf client: {} over {}", first.mode.map(Mode::name).unwrap_or_default(), first.transport);
    let subtitle = format!(
        "{address}, {} connections, {} in flight on each, ucrpc {} ({})",
        first.conns,
        first.depth,
        env!("CARGO_PKG_VERSION"),
        measure::COMMIT
    );
    draw(file, &title, &subtitle, &[latency, throughput])
}
