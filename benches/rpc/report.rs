//! Measures rows round by round, and prints each figure with its ratio and its goal.

use measure::{Case, Rounds, Side, number, rate_name};

use crate::{run::Run, util::Options};

/// A figure and its unit. More is better for a `rate`, and less for everything else.
pub(crate) type Figure = (&'static str, &'static str);

/// A column's title, and the median that it shows.
type Column = (&'static str, fn(&Side<Run>) -> Option<f64>);

/// What the table shows next to each row's own figure. It leaves out a column that no row has.
const COLUMNS: [Column; 10] = [
    ("p50 us", |side| side.sample("p50_us").median()),
    ("p90 us", |side| side.sample("p90_us").median()),
    ("p99 us", |side| side.sample("p99_us").median()),
    ("p99.9 us", |side| side.sample("p999_us").median()),
    ("calls/s", |side| side.sample("rate").median()),
    // The CPU times are seconds for 100,000 calls.
    ("CPU us", |side| Some((side.sample("client").median()? + side.sample("server").median()?) * 10.0)),
    ("switches", |side| side.sample("switches").median()),
    ("heavy calls", |side| side.sample("heavy").median()),
    ("late p50 us", |side| side.sample("late_p50_us").median()),
    ("late p99 us", |side| side.sample("late_p99_us").median()),
];

/// ucrpc in one case, and what it is compared with.
pub(crate) struct Row {
    /// ucrpc is its first side.
    pub(crate) case: Case<Run>,
    figure: Figure,
    /// For the first side, a limit on its figure. For each other, a limit on the first one's figure divided by theirs.
    goals: Vec<Option<f64>>,
}

impl Row {
    pub(crate) fn new(name: impl Into<String>, figure: Figure, ours: Run) -> Self {
        Self::without_sides(name, figure).with("ucrpc", None, ours)
    }

    /// A row whose first side has a name of its own.
    pub(crate) fn without_sides(name: impl Into<String>, figure: Figure) -> Self {
        Self { case: Case::new(name, 1), figure, goals: Vec::new() }
    }

    /// Compares with something else that runs in the same round.
    pub(crate) fn with(mut self, name: &str, goal: impl Into<Option<f64>>, run: Run) -> Self {
        self.goals.push(goal.into());
        Self { case: self.case.with(name, run), ..self }
    }

    /// Sets a limit on ucrpc's own figure.
    pub(crate) fn goal(mut self, value: impl Into<Option<f64>>) -> Self {
        self.goals[0] = value.into();
        self
    }

    /// The names and medians of what was measured, ucrpc first.
    pub(crate) fn medians(&self) -> impl Iterator<Item = (&str, f64)> {
        self.case.sides.iter().filter_map(|side| Some((side.name.as_str(), side.sample(self.figure.0).median()?)))
    }

    fn print(&self, columns: &[Column]) {
        let ((figure, unit), ours) = (self.figure, &self.case.sides[0]);
        let (name, sign): (fn(f64) -> String, _) = if figure == "rate" { (rate_name, ">=") } else { (number, "<=") };
        for (at, side) in self.case.sides.iter().enumerate() {
            let median = |figure| side.sample(figure).median();
            let value = median(figure).map_or("not measured".to_owned(), |it| format!("{}{unit}", name(it)));
            let cell = |(_, median): &Column| format!(" {} |", median(side).map(number).unwrap_or_default());
            let more: String = columns.iter().map(cell).collect();
            let ratios = ours.ratios(side, figure);
            let (case, judged, ratio) = match ratios.median().zip(ratios.range()) {
                _ if at == 0 => (self.case.name.as_str(), median(figure), String::new()),
                Some((it, (least, most))) => ("", Some(it), format!("{it:.2} [{least:.2}..{most:.2}]")),
                None => ("", None, String::new()),
            };
            let goal = self.goals[at].map_or(String::new(), |goal| {
                let is_met = judged.is_some_and(|it| if figure == "rate" { it >= goal } else { it <= goal });
                let verdict = if is_met { "MET" } else { "MISSED" };
                format!("{sign} {} {verdict}", if goal < 1e4 { number(goal) } else { rate_name(goal) })
            });
            println!("| {case} | {} | {value} |{more} {ratio} | {goal} |", side.name);
        }
    }
}

/// Measures all rows, and prints them as a table in Markdown.
pub(crate) fn run(rows: &mut [Row], options: &Options) {
    let mut shown = String::new();
    Rounds::new(options.rounds).run(rows.iter_mut().map(|row| &mut row.case), |rounds, _, run| {
        if std::mem::replace(&mut shown, rounds.progress()) != shown {
            eprintln!("{shown}");
        }
        run.measure(options.time)
    });
    println!(
        "\nMedians of all rounds. The ratio is that of the first side to the other in one round, [smallest..largest]."
    );
    println!("CPU time and context switches are those of both processes, for one call.\n");
    let is_measured = |(_, median): &Column| rows.iter().flat_map(|row| &row.case.sides).any(|it| median(it).is_some());
    let columns: Vec<Column> = COLUMNS.into_iter().filter(is_measured).collect();
    let titles: String = columns.iter().map(|(title, _)| format!(" {title} |")).collect();
    println!("| case | side | figure |{titles} ratio | goal |");
    println!("|---|---|---:|{}---|---|", "---:|".repeat(columns.len()));
    rows.iter().for_each(|row| row.print(&columns));
    println!();
    for (row, side) in rows.iter().flat_map(|row| row.case.sides.iter().map(move |side| (row, side))) {
        let (missing, case) = (options.rounds - side.sample(row.figure.0).count(), &row.case.name);
        if missing > 0 {
            let error = side.error().unwrap_or("nothing was counted in this time");
            println!("not measured in {missing} of {} rounds: {case}, {}: {error}", options.rounds, side.name);
        }
    }
}
