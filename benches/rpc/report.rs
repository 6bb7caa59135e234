//! Measures rows round by round, and prints each figure with its ratio and its goal.

use measure::{Figures, median, number, rate_name};

use crate::{run::Run, util::Options};

/// A figure and its unit. More is better for a `rate`, and less for everything else.
pub(crate) type Figure = (&'static str, &'static str);

/// ucrpc in one case, and what it is compared with.
pub(crate) struct Row {
    pub(crate) name: String,
    figure: Figure,
    /// ucrpc comes first.
    sides: Vec<Side>,
}

struct Side {
    name: String,
    run: Run,
    /// For the first side, a limit on its figure. For the others, a limit on the first one's figure divided by theirs.
    goal: Option<f64>,
    rounds: Vec<Result<Figures, String>>,
}

impl Side {
    /// The figure of each round, unless the round failed or its time was too short for a single call.
    fn each(&self, figure: &str) -> impl Iterator<Item = Option<f64>> {
        let counted = |all: &&Figures| all.get("rate") != Some(&0.0);
        self.rounds.iter().map(move |round| round.as_ref().ok().filter(counted)?.get(figure).copied())
    }

    fn median(&self, figure: &str) -> Option<f64> {
        median(&self.each(figure).flatten().collect::<Vec<_>>())
    }
}

impl Row {
    pub(crate) fn new(name: impl Into<String>, figure: Figure, ours: Run) -> Self {
        Self { name: name.into(), figure, sides: Vec::new() }.with("ucrpc", None, ours)
    }

    /// Compares with something else that runs in the same round.
    pub(crate) fn with(mut self, name: &str, goal: impl Into<Option<f64>>, run: Run) -> Self {
        self.sides.push(Side { name: name.to_owned(), run, goal: goal.into(), rounds: Vec::new() });
        self
    }

    /// Sets a limit on ucrpc's own figure.
    pub(crate) fn goal(mut self, value: impl Into<Option<f64>>) -> Self {
        self.sides[0].goal = value.into();
        self
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.sides.iter().map(|side| &side.run)
    }

    /// The names and medians of what was measured, ucrpc first.
    pub(crate) fn medians(&self) -> impl Iterator<Item = (&str, f64)> {
        self.sides.iter().filter_map(|side| Some((side.name.as_str(), side.median(self.figure.0)?)))
    }

    fn print(&self) {
        let ((figure, unit), ours) = (self.figure, &self.sides[0]);
        let (name, sign): (fn(f64) -> String, _) = if figure == "rate" { (rate_name, ">=") } else { (number, "<=") };
        for (at, side) in self.sides.iter().enumerate() {
            let value = side.median(figure).map_or("not measured".to_owned(), |it| format!("{}{unit}", name(it)));
            // The CPU times are seconds for 100,000 calls.
            let cpu = side.median("client").zip(side.median("server")).map(|(client, server)| (client + server) * 10.0);
            let more = [side.median("p50_us"), side.median("p99_us"), cpu, side.median("switches")];
            let more = more.map(|value| value.map(number).unwrap_or_default()).join(" | ");
            let both = ours.each(figure).zip(side.each(figure));
            let mut ratios: Vec<f64> = both.filter_map(|(ours, other)| Some(ours? / other?)).collect();
            ratios.sort_by(f64::total_cmp);
            let (case, judged, ratio) = match median(&ratios) {
                _ if at == 0 => (self.name.as_str(), ours.median(figure), String::new()),
                Some(it) => ("", Some(it), format!("{it:.2} [{:.2}..{:.2}]", ratios[0], ratios[ratios.len() - 1])),
                None => ("", None, String::new()),
            };
            let goal = side.goal.map_or(String::new(), |goal| {
                let is_met = judged.is_some_and(|it| if figure == "rate" { it >= goal } else { it <= goal });
                let verdict = if is_met { "MET" } else { "MISSED" };
                format!("{sign} {} {verdict}", if goal < 1e4 { number(goal) } else { rate_name(goal) })
            });
            println!("| {case} | {} | {value} | {more} | {ratio} | {goal} |", side.name);
        }
    }
}

/// Measures all rows, and prints them as a table in Markdown. A run that several rows have is measured once in a round.
pub(crate) fn run(rows: &mut [Row], options: &Options) {
    for round in 0..options.rounds {
        eprintln!("round {} of {}", round + 1, options.rounds);
        let mut measured: Vec<(Run, Result<Figures, String>)> = Vec::new();
        for row in rows.iter_mut() {
            let mut sides: Vec<_> = row.sides.iter_mut().collect();
            // Alternates who goes first, so that nobody always runs on the warmer machine.
            if round % 2 == 1 {
                sides.reverse();
            }
            for side in sides {
                let known = measured.iter().find(|(run, _)| *run == side.run).map(|(_, result)| result.clone());
                let result = known.unwrap_or_else(|| side.run.measure(options.time));
                measured.push((side.run.clone(), result.clone()));
                side.rounds.push(result);
            }
        }
    }
    println!(
        "\nMedians of all rounds. The ratio is that of ucrpc to the other side in one round, [smallest..largest]."
    );
    println!("CPU time and context switches are those of both processes, for one call.\n");
    println!("| case | side | figure | p50 us | p99 us | CPU us | switches | ratio | goal |");
    println!("|---|---|---:|---:|---:|---:|---:|---|---|");
    rows.iter().for_each(Row::print);
    println!();
    for (row, side) in rows.iter().flat_map(|row| row.sides.iter().map(move |side| (row, side))) {
        let missing = side.each(row.figure.0).filter(Option::is_none).count();
        if missing > 0 {
            let error = side.rounds.iter().find_map(|round| round.as_ref().err());
            let error = error.map_or("nothing was counted in this time", String::as_str);
            println!("not measured in {missing} of {} rounds: {}, {}: {error}", options.rounds, row.name, side.name);
        }
    }
}
