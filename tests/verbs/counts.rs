//! Reads what the card has counted for a process. `tests/card/counts.h` says what each count means.

use std::collections::BTreeMap;

/// The counts of a process at one moment, or what they have grown by.
#[derive(Debug)]
pub struct Counts(BTreeMap<String, u64>);

impl Counts {
    pub fn of(process: u32) -> Self {
        let text = std::fs::read_to_string(format!("/proc/{process}/card_counts")).expect("the card shows this file");
        let parse = |line: &str| {
            let (name, number) = line.split_once(' ').expect("a name and a number");
            (name.to_owned(), number.parse().expect("a number"))
        };
        Self(text.lines().map(parse).collect())
    }

    pub fn since(&self, before: &Self) -> Self {
        Self(self.0.iter().map(|(name, now)| (name.clone(), now.saturating_sub(before.get(name)))).collect())
    }

    pub fn get(&self, name: &str) -> u64 {
        self.0[name]
    }
}
