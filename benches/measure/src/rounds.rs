//! Rounds of measurements, and the medians and ratios that are reported from them.
//!
//! The sides of a case are measured right after each other, and take turns going first. Absolute figures change with the machine's
//! load, but the ratio of two such neighbours changes less.

use std::{collections::BTreeMap, time::Duration};

use serde::{Serialize, de::DeserializeOwned};

use crate::{Figures, Pair, median};

/// Measurements that are compared with each other. `R` tells the caller of [`Rounds::run`] what to measure.
pub struct Case<R> {
    /// The name for reports.
    pub name: String,
    /// The sides, in the order in which they were added.
    pub sides: Vec<Side<R>>,
    turns: usize,
}

impl<R> Case<R> {
    /// A case without sides, which each round measures `turns` times.
    pub fn new(name: impl Into<String>, turns: usize) -> Self {
        Self { name: name.into(), sides: Vec::new(), turns }
    }

    /// Adds a side.
    #[must_use]
    pub fn with(mut self, name: &str, run: R) -> Self {
        self.sides.push(Side { name: name.to_owned(), run, results: Vec::new() });
        self
    }
}

/// One side of a case, with the result of each turn.
pub struct Side<R> {
    /// The name for reports.
    pub name: String,
    /// What is measured.
    pub run: R,
    results: Vec<Result<Figures, String>>,
}

impl<R> Side<R> {
    fn each(&self, figure: &str) -> impl Iterator<Item = Option<f64>> {
        // A turn that was too short for a single call has no figures.
        let counted = |all: &&Figures| all.get("rate") != Some(&0.0);
        self.results.iter().map(move |result| result.as_ref().ok().filter(counted)?.get(figure).copied())
    }

    /// A figure of all turns that have it.
    pub fn sample(&self, figure: &str) -> Sample {
        Sample::of(self.each(figure))
    }

    /// This side's figure divided by that of another side of the same case, in each turn that has both.
    pub fn ratios(&self, other: &Self, figure: &str) -> Sample {
        Sample::of(self.each(figure).zip(other.each(figure)).map(|(own, other)| Some(own? / other?)))
    }

    /// The error of the first turn that failed.
    pub fn error(&self) -> Option<&str> {
        self.results.iter().find_map(|result| result.as_ref().err()).map(String::as_str)
    }
}

/// The values of one figure.
#[derive(Debug, Default)]
pub struct Sample(Vec<f64>);

impl Sample {
    fn of(values: impl Iterator<Item = Option<f64>>) -> Self {
        let mut values: Vec<f64> = values.flatten().collect();
        values.sort_by(f64::total_cmp);
        Self(values)
    }

    /// The number of values.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// See [`median`].
    pub fn median(&self) -> Option<f64> {
        median(&self.0)
    }

    /// The smallest and the largest value.
    pub fn range(&self) -> Option<(f64, f64)> {
        Some((*self.0.first()?, *self.0.last()?))
    }

    /// The values that limit the lower and the upper quarter.
    pub fn quartiles(&self) -> Option<(f64, f64)> {
        let last = self.0.len().checked_sub(1)?;
        Some((self.0[(last + 2) / 4], self.0[(last * 3 + 2) / 4]))
    }
}

/// Runs rounds, and keeps the processes that live for a whole round.
pub struct Rounds {
    count: usize,
    round: usize,
    pairs: BTreeMap<String, Result<Pair, String>>,
}

impl Rounds {
    /// Prepares `count` rounds.
    pub fn new(count: usize) -> Self {
        Self { count, round: 0, pairs: BTreeMap::new() }
    }

    /// Returns a text such as `round 2 of 5`.
    pub fn progress(&self) -> String {
        format!("round {} of {}", self.round + 1, self.count)
    }

    /// Measures all cases in each round. `measure` gets the name of a case and the run of one side. A run that several cases
    /// have is measured for the first of them only.
    pub fn run<'a, R: Clone + PartialEq + 'a>(
        mut self,
        cases: impl IntoIterator<Item = &'a mut Case<R>>,
        mut measure: impl FnMut(&mut Self, &str, &R) -> Result<Figures, String>,
    ) {
        let mut cases: Vec<_> = cases.into_iter().collect();
        while self.round < self.count {
            let mut known: Vec<(usize, R, Result<Figures, String>)> = Vec::new();
            for case in &mut cases {
                for turn in 0..case.turns {
                    let mut sides: Vec<_> = case.sides.iter_mut().collect();
                    if (self.round + turn) % 2 == 1 {
                        sides.reverse();
                    }
                    for side in sides {
                        let at = known.iter().position(|(of, run, _)| (*of, run) == (turn, &side.run));
                        let at = at.unwrap_or_else(|| {
                            known.push((turn, side.run.clone(), measure(&mut self, &case.name, &side.run)));
                            known.len() - 1
                        });
                        side.results.push(known[at].2.clone());
                    }
                }
            }
            // Where the memory of a process lies affects its speed for as long as it lives. Only new processes average this out.
            self.pairs.retain(|_, pair| pair.is_err());
            self.round += 1;
        }
    }

    /// Asks the client of the pair with this name a question that takes it `time`. The first question of a round starts the pair.
    ///
    /// # Errors
    ///
    /// If the pair does not start or answer. It is then not started again, and all later questions get the same error.
    pub fn ask<T: DeserializeOwned>(
        &mut self,
        name: &str,
        start: impl FnOnce() -> Result<Pair, String>,
        question: &impl Serialize,
        time: Duration,
    ) -> Result<T, String> {
        let pair = self.pairs.entry(name.to_owned()).or_insert_with(start);
        let answer = pair.as_mut().map_err(|error| error.clone())?.client.ask(question, time);
        answer.inspect_err(|error| *pair = Err(error.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn sides_alternate_and_ratios_pair_the_values_of_one_turn() {
        let mut cases = [Case::new("one", 1).with("a", 'a').with("b", 'b'), Case::new("two", 2).with("a", 'a')];
        let mut order = String::new();
        Rounds::new(3).run(&mut cases, |_, _, run| {
            order.push(*run);
            if order.len() == 4 { Err("broken".to_owned()) } else { Ok([("x".to_owned(), order.len() as f64)].into()) }
        });
        // The first turn of the second case is the run that the first case has measured.
        assert_eq!(order, "aba".to_owned() + "baa" + "aba");
        let [a, b] = &cases[0].sides[..] else { panic!("two sides") };
        assert_eq!((a.sample("x").median(), a.error(), b.error()), (Some(5.0), None, Some("broken")));
        assert_eq!(a.ratios(b, "x").0, [1.0 / 2.0, 7.0 / 8.0]);
        assert_eq!(cases[1].sides[0].sample("x").0, [1.0, 3.0, 5.0, 6.0, 7.0, 9.0]);
        assert_eq!(Sample::of([5.0, 1.0, 2.0, 4.0, 3.0].map(Some).into_iter()).quartiles(), Some((2.0, 4.0)));
    }

    #[test]
    fn each_round_has_new_processes_until_one_fails() {
        let (mut case, mut starts) = (Case::new("", 2).with("", ()), 0);
        Rounds::new(4).run([&mut case], |rounds, _, ()| {
            let start = || {
                starts += 1;
                let script = if starts < 3 { "while read line; do echo $line; done" } else { "echo broken >&2" };
                Pair::without_server(Command::new("sh").args(["-c", script]))
            };
            rounds.ask("echo", start, &Figures::from([("x".to_owned(), 1.0)]), Duration::ZERO)
        });
        assert_eq!((starts, case.sides[0].sample("x").count(), case.sides[0].error()), (3, 4, Some("broken")));
    }
}
