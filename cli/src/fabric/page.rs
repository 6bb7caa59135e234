//! The report as one web page, without scripts or other files.

use std::{
    collections::BTreeMap,
    fmt::{self, Display, Formatter, Write},
    slice,
};

use super::{
    finding::{Cause, Finding, Severity},
    report::{RailReport, Report, natural_key},
    summary::{self, COLUMNS},
    trial::{Outcome, Trial},
};
use crate::{out, units::number};

/// Up to this many hosts, the cells of a heat map have names, and there is a matrix of the pairs.
const FEW_HOSTS: usize = 64;
/// The classes of cells, and the percentage of the rail's highest bandwidth at which each begins.
const SHADES: [(&str, f64); 4] = [("shade0", 90.0), ("shade1", 75.0), ("shade2", 50.0), ("shade3", 0.0)];

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>ucrpc fabric</title>"#;

pub(super) struct Page<'a>(pub(super) &'a Report);

impl Display for Page<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let report = self.0;
        writeln!(f, "{HEAD}\n<style>\n{}</style>\n<h1>{}</h1>", include_str!("page.css"), summary::verdict(report))?;
        for (severity, subject, text) in summary::findings(report, usize::MAX) {
            let word = severity.word();
            writeln!(
                f,
                r#"<p class="finding {word}">{word}: <b><bdi>{}</bdi></b>: {}</p>"#,
                Text(&subject),
                Text(&text)
            )?;
        }

        table(
            f,
            ["rail", "hosts"],
            report.rails.iter().enumerate().map(|(index, rail)| (format!("r{index}"), summary::row(rail))),
        )?;
        for note in summary::notes(report).into_iter().chain(summary::skipped(report, usize::MAX)) {
            writeln!(f, r#"<p class="note">{}</p>"#, Text(&note))?;
        }

        write!(f, r#"<p class="legend">Each cell is a host. Its bandwidth, relative to the rail's highest: "#)?;
        for (class, percent) in SHADES {
            write!(f, r#"<span class="{class}">from {percent} %</span>"#)?;
        }
        writeln!(
            f,
            r#"<span class="failed">× error</span><span class="warned">! warning</span><span class="none">none</span></p>"#
        )?;

        report.rails.iter().enumerate().try_for_each(|(index, rail)| self.rail(f, index, rail))
    }
}

impl Page<'_> {
    fn rail(&self, f: &mut Formatter<'_>, index: usize, rail: &RailReport) -> fmt::Result {
        let highest = rail.ports.iter().filter_map(|port| Some(port.figures?.gbit_s)).fold(0.0, f64::max);
        writeln!(f, "<h2>{}</h2>", Text(&rail.name))?;
        self.heat_map(f, index, rail, highest)?;
        if self.0.hosts.len() <= FEW_HOSTS {
            self.pairs(f, rail, highest)?;
        }

        let mut ports: Vec<_> = rail.ports.iter().collect();
        ports.sort_by_cached_key(|port| natural_key(self.0.name(port.host)));
        let rows = ports.into_iter().map(|port| {
            let names = [self.0.name(port.host).to_owned(), port.name.clone()];
            (
                format!("r{index}h{}", port.host),
                names.into_iter().chain(summary::cells(slice::from_ref(port))).collect(),
            )
        });
        writeln!(f, "<details><summary>Figures of each host</summary>")?;
        table(f, ["host", "port"], rows)?;
        writeln!(f, "</details>")
    }

    /// A host has the same place in the maps of all rails.
    fn heat_map(&self, f: &mut Formatter<'_>, index: usize, rail: &RailReport, highest: f64) -> fmt::Result {
        let has_names = self.0.hosts.len() <= FEW_HOSTS;
        let ports: BTreeMap<_, _> = rail.ports.iter().map(|port| (port.host, port)).collect();

        writeln!(f, r#"<div class="map{}">"#, if has_names { " named" } else { "" })?;
        for host in self.0.hosts_in_order() {
            let name = self.0.name(host);
            let port = ports.get(&host);
            let gbit_s = port.and_then(|port| Some(port.figures?.gbit_s));
            let bandwidth = gbit_s.map_or("not measured".to_owned(), |gbit_s| format!("{} Gb/s", number(gbit_s)));

            let finding = self.worst_finding(name, port.map(|port| port.name.as_str()), &rail.name);
            let (class, mark) = match finding.map(|finding| finding.severity) {
                Some(Severity::Error) => ("failed", "× "),
                Some(Severity::Warning) => ("warned", "! "),
                None => (gbit_s.map_or("none", |gbit_s| shade(gbit_s, highest)), ""),
            };

            let detail = Text(finding.map_or(&bandwidth, |finding| &finding.what));
            write!(f, r##"<a href="#r{index}h{host}" class="{class}" title="{}: {detail}">{mark}"##, Text(name))?;
            if has_names {
                write!(f, "<b><bdi>{}</bdi></b><br>{bandwidth}", Text(name))?;
            }
            writeln!(f, "</a>")?;
        }
        writeln!(f, "</div>")
    }

    /// `port` is the host's port on this rail. One with the rail's name may be on another.
    fn worst_finding(&self, host: &str, port: Option<&str>, rail: &str) -> Option<&Finding> {
        self.0.findings.iter().filter(|it| it.peer.is_none()).find(|it| match (&it.host, it.port.as_deref()) {
            (Some(name), None) => name == host,
            (Some(name), Some(named)) => {
                name == host && port.map_or(it.cause == Cause::NoPort && named == rail, |own| own == named)
            }
            (None, named) => it.severity == Severity::Error && named == Some(rail),
        })
    }

    /// A matrix with the last trial of each client and server.
    fn pairs(&self, f: &mut Formatter<'_>, rail: &RailReport, highest: f64) -> fmt::Result {
        let hosts = self.0.hosts_in_order();
        let last: BTreeMap<_, &Trial> = rail.trials.iter().map(|trial| ((trial.client, trial.server), trial)).collect();

        write!(
            f,
            r#"<details><summary>Gb/s of each pair</summary><div class="scroll"><table class="pairs"><tr><th>client \ server"#
        )?;
        (0..hosts.len()).try_for_each(|place| write!(f, "<th>{place}"))?;
        for (place, &client) in hosts.iter().enumerate() {
            write!(f, "\n<tr><th>{place}: {}", Text(self.0.name(client)))?;
            for &server in &hosts {
                match last.get(&(client, server)).map(|trial| &trial.outcome) {
                    Some(Outcome::Figures(it)) => {
                        write!(f, r#"<td class="{}">{}"#, shade(it.gbit_s, highest), number(it.gbit_s))?
                    }
                    Some(Outcome::Fault(fault)) => write!(f, r#"<td class="failed" title="{}">×"#, Text(&fault.text))?,
                    None => write!(f, r#"<td class="none">"#)?,
                }
            }
        }
        writeln!(f, "</table></div></details>")
    }
}

fn shade(gbit_s: f64, highest: f64) -> &'static str {
    SHADES.iter().find(|(_, percent)| 100.0 * gbit_s >= percent * highest).map_or("none", |(class, _)| class)
}

/// Each row has an id and its cells.
fn table(f: &mut Formatter<'_>, first: [&str; 2], rows: impl Iterator<Item = (String, Vec<String>)>) -> fmt::Result {
    write!(f, r#"<div class="scroll"><table><tr>"#)?;
    first.iter().chain(&COLUMNS).try_for_each(|head| write!(f, "<th>{head}"))?;
    for (id, cells) in rows {
        write!(f, "\n<tr id=\"{id}\">")?;
        cells.iter().try_for_each(|cell| write!(f, "<td>{}", Text(cell)))?;
    }
    writeln!(f, "</table></div>")
}

/// Text that stays text, in an element or in an attribute with double quotes.
struct Text<'a>(&'a str);

impl Display for Text<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        out::visible(self.0).chars().try_for_each(|c| match c {
            '&' => f.write_str("&amp;"),
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            '"' => f.write_str("&quot;"),
            c => f.write_char(c),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fabric::{
        counters::Counters,
        inventory::{Inventory, Port, Skipped},
        report::{HostReport, Incast, PortReport},
        trial::{Fault, Figures},
    };

    /// A report of eight rails in which each text from an agent ends with `suffix`.
    fn report(hosts: usize, suffix: &str) -> Report {
        let name = |host| format!("node{host}{suffix}");
        let host = |host| HostReport {
            address: name(host),
            inventory: Inventory {
                name: name(host),
                skipped: vec![Skipped::new(&format!("smi0:1{suffix}"), &format!("it has no verbs{suffix}"))],
                ..Inventory::default()
            },
            ucx: None,
        };
        let mut report = Report {
            seconds: 30.0,
            size: 1 << 20,
            absent_hosts: 0,
            findings: Vec::new(),
            hosts: (0..hosts).map(host).collect(),
            rails: Vec::new(),
        };

        let mut random = fastrand::Rng::with_seed(1);
        for rail in 0..8 {
            let port = Port { name: format!("mlx5_{rail}:1{suffix}"), rate_gbit_s: Some(400.0), ..Port::default() };
            let fault = Fault::new(Cause::Loss, format!("packets are lost{suffix}"));
            report
                .findings
                .push(Finding::error(fault.cause, &fault.text).host(&name(random.usize(..hosts))).port(&port.name));

            let ports = (0..hosts).map(|host| {
                let figures = Figures { gbit_s: 380.0 - 120.0 * random.f64().powi(20), ..Figures::default() };
                PortReport::new(host, &port, Some(figures), Counters::default())
            });
            report.rails.push(RailReport {
                name: port.name.clone(),
                rounds: 3,
                ports: ports.collect(),
                incast: (rail == 0).then_some(Incast {
                    server: 0,
                    clients: 2,
                    gbit_s: 3.0,
                    slowest_gbit_s: 1.0,
                    fastest_gbit_s: 2.0,
                }),
                trials: vec![Trial {
                    client: 0,
                    server: 1,
                    is_retry: false,
                    sequence_errors: 0,
                    tcp_loss: None,
                    share_of_fastest: 1.0,
                    outcome: Outcome::Fault(fault),
                }],
            });
        }
        report
    }

    #[test]
    fn texts_of_agents_add_no_markup_and_no_lines() {
        let plain = report(3, "");
        let hostile = report(3, "\"><script>alert(1)</script>\u{1b}[2J\n");
        let syntax = |text: String, of: &[char]| text.matches(of).collect::<String>();

        let markup = ['<', '>', '"', '\n', '\u{1b}'];
        assert_eq!(syntax(Page(&hostile).to_string(), &markup), syntax(Page(&plain).to_string(), &markup));
        assert_eq!(syntax(summary::text(&hostile), &markup[3..]), syntax(summary::text(&plain), &markup[3..]));
    }

    #[test]
    fn the_map_has_hosts_in_the_order_of_their_numbers() {
        let mut report = report(12, "");
        report.hosts.sort_by_key(|host| host.address.clone());
        let page = Page(&report).to_string();

        let cells = page.lines().filter(|line| line.starts_with("<a href")).take(12);
        for (number, cell) in cells.enumerate() {
            assert!(cell.contains(&format!(">node{number}<")), "{cell}");
        }
        assert!(page.contains("skipped: all hosts, smi0:1: it has no verbs"));
    }

    /// `UCRPC_TEST_PAGE` names a file for a look at this page.
    #[test]
    fn a_thousand_hosts_make_a_small_page_and_a_short_summary() {
        let report = report(1000, "");
        let page = Page(&report).to_string();
        if let Some(path) = std::env::var_os("UCRPC_TEST_PAGE") {
            std::fs::write(path, &page).expect("the file can be written");
        }

        assert_eq!(page.matches("<a href").count(), 8000);
        assert_eq!(page.matches(r#"class="failed" title"#).count(), 8);
        assert!(page.len() < 2 << 20, "{} bytes", page.len());

        let text = summary::text(&report);
        assert!(text.lines().count() < 30 && text.contains(" 95 % "), "{text}");
    }
}
