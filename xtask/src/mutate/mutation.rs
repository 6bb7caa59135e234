//! One fault, and how it is planted and sought.

use std::fs;

use super::copy::SourceCopy;
use crate::{
    run::{self, Mode},
    workspace::root,
};

/// A fault that the tests must find.
#[derive(Debug)]
pub(crate) struct Mutation {
    pub(super) name: &'static str,
    /// The path from the repository's root.
    pub(super) file: &'static str,
    /// A text that occurs exactly once in that file.
    pub(super) from: &'static str,
    pub(super) to: &'static str,
    /// A line of `sh`, as in a step. It must pass without the fault, and one of its tests must fail with it.
    pub(crate) test: &'static str,
}

impl Mutation {
    /// Returns the file's content with the fault in it.
    pub(crate) fn apply(&self) -> Result<String, String> {
        let Self { name, file, from, to, .. } = self;
        let source = fs::read_to_string(root().join(file)).map_err(|e| format!("the mutation {name}: {file}: {e}"))?;
        match source.matches(from).count() {
            1 => Ok(source.replace(from, to)),
            count => Err(format!("the mutation {name} needs `{from}` once in {file}, which has it {count} times")),
        }
    }

    pub(super) fn is_of_raft(&self) -> bool {
        self.file.starts_with("raft/")
    }

    /// Returns how many of the runs have found the fault.
    pub(super) fn count_finds(&self, runs: u32) -> Result<u32, String> {
        let mutated = self.apply()?;
        println!("\n-- {}: without the fault", self.name);
        run::lines(&[self.test], Mode::Foreground)?;

        let copy = SourceCopy::with(self.file, &mutated).map_err(|e| format!("cannot copy the sources: {e}"))?;
        let line = copy.line(if self.is_of_raft() { "raft/target" } else { "target" }, self.test);
        let mut finds = 0;
        for _ in 0..runs {
            println!("\n-- {}: with the fault, so a test must fail", self.name);
            finds += u32::from(run::fails_a_test(&line)?);
        }
        Ok(finds)
    }
}

#[cfg(test)]
mod tests {
    use super::Mutation;

    #[test]
    fn a_mutation_applies_only_at_a_single_place() {
        let apply = |from| Mutation { name: "", file: "xtask/Cargo.toml", from, to: "FAULT", test: "" }.apply();
        assert!(apply("[package]").is_ok_and(|mutated| mutated.starts_with("FAULT\nname")));
        assert!(apply("workspace").is_err());
        assert!(apply("no such text").is_err());
    }
}
