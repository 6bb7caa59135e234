//! The charts of the README.

use std::{io, path::Path};

use measure::{
    Machine,
    plot::{Bars, Panel, draw, draw_bars},
};

use crate::{
    report::Row,
    rows::{SIZES, same_host},
};

/// A third digit would show only noise.
fn two_digits(value: f64) -> String {
    let rounded: f64 = format!("{value:.1e}").parse().expect("a number");
    rounded.to_string()
}

fn rate_label(rate: f64) -> String {
    if rate >= 1e6 { format!("{} M", two_digits(rate / 1e6)) } else { format!("{} k", two_digits(rate / 1e3)) }
}

/// Draws `calls.svg` and `same-host.svg`, each if its rows were measured.
pub(crate) fn write(folder: &Path, rows: &[Row], machine: &Machine) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    let Machine { cpu, cores, kernel, commit, .. } = machine;
    let machine = format!("{cpu}, {cores} cores, Linux {kernel}; ucrpc {commit}");
    let row = |name: String| rows.iter().find(|row| row.case.name == name);

    // Each other library appears once, on the runtime that is better for it.
    let bars = |title: &str, load: &str, label, better: fn(f64, f64) -> f64| {
        let mut bars: Vec<(String, f64)> = Vec::new();
        for transport in ["shared memory", "TCP"] {
            for (side, value) in
                row(format!("defaults: README, {load}, {transport}")).into_iter().flat_map(Row::medians)
            {
                match side.split_once(',') {
                    None if side == "ucrpc" => bars.push((format!("ucrpc, {transport}"), value)),
                    None => {}
                    Some((library, _)) => match bars.last_mut().filter(|(name, _)| name == library) {
                        Some((_, known)) => *known = better(*known, value),
                        None => bars.push((library.to_owned(), value)),
                    },
                }
            }
        }
        Bars { title: title.to_owned(), bars, label }
    };
    let rate = bars("Calls per second, 64 at a time", "64 at a time", rate_label, f64::max);
    let latency = bars("Round trip in us, one at a time", "one at a time", two_digits, f64::min);
    if !rate.bars.is_empty() && !latency.bars.is_empty() {
        let title = "Calls of 64 bytes on one host, with default settings";
        draw_bars(&folder.join("calls.svg"), title, &machine, &[rate, latency])?;
    }

    let mut panel = Panel::new("Round trip, one at a time, a core each, polling", "us");
    for size in SIZES {
        for (name, value) in row(same_host(size)).into_iter().flat_map(Row::medians) {
            panel.add(name, panel.series.len(), false, [(size as f64, value)]);
        }
    }
    if panel.series.is_empty() {
        return Ok(());
    }
    draw(&folder.join("same-host.svg"), "Between two processes of one host", &machine, &[panel])
}
