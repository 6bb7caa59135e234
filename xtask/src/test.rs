//! `cargo xtask test`: chooses the steps, runs them, and prints a summary.

use std::{
    process::ExitCode,
    sync::mpsc,
    time::{Duration, Instant, SystemTime},
};

use crate::{
    install::install,
    journal::{Journal, Pass},
    lean,
    need::{self, Need},
    report,
    run::{self, Fault, Mode},
    steps::{
        self, Group, SEED, Step, Tier,
        release::{self, Form},
    },
};

/// Arguments of `cargo xtask test`.
#[derive(clap::Args)]
#[command(after_help = after_help())]
#[command(group = clap::ArgGroup::new("choice").args(["quick", "ci", "all", "for_release", "rdma"]))]
pub(crate) struct Args {
    /// Adds format, clippy and the API documentation: what should pass before each commit
    #[arg(long)]
    quick: bool,
    /// Adds the steps of CI, which need root, servers and a virtual machine
    #[arg(long)]
    ci: bool,
    /// Adds the steps of CI in their long form, and those that take hours
    #[arg(long)]
    all: bool,
    /// Runs what a release needs beyond --ci. Steps that have passed on this commit do not run again
    #[arg(long, conflicts_with = "steps")]
    for_release: bool,
    /// The first seed of the steps `seeds` and `pauses`. By default, the clock chooses a new one
    #[arg(long, default_value_t = fresh_seed(), hide_default_value = true, value_parser = clap::value_parser!(u32).range(..=i64::from(MAX_SEED)))]
    seed: u32,
    /// With --ci: leaves out the steps that `cargo xtask test` has run already
    #[arg(long, requires = "ci")]
    only: bool,
    /// Runs only the step `rdma`, in its long form
    #[arg(long, conflicts_with = "steps")]
    rdma: bool,
    /// Does not fail if this machine cannot run virtual machines for the step `rdma`
    #[arg(long)]
    allow_no_rdma: bool,
    /// Neither installs nor downloads what is missing
    #[arg(long)]
    no_install: bool,
    /// Says what the chosen steps check, and runs none
    #[arg(long)]
    list: bool,
    /// The steps or groups to run instead of a tier, in their long form; with --ci, in the form that CI runs
    #[arg(value_name = "STEP", value_parser = names(), hide_possible_values = true)]
    steps: Vec<String>,
}

/// How many lines of a failed build are printed again before the summary, because a log may keep only its end.
const REPEATED_LINES: usize = 20;

/// How many names of steps `--help` prints in one line.
const NAMES_IN_A_LINE: usize = 10;

/// Tests count upwards from the first seed in 32 bits.
const MAX_SEED: u32 = 1_000_000_000;

fn fresh_seed() -> u32 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(1, |time| time.subsec_nanos() % MAX_SEED)
}

fn names() -> Vec<&'static str> {
    steps::all().map(|step| step.name).chain(steps::groups().map(|group| group.name)).collect()
}

fn after_help() -> String {
    let row = |group: &Group| {
        let names = Vec::from_iter(group.steps.iter().map(|step| step.name));
        let lines: String =
            names.chunks(NAMES_IN_A_LINE).map(|line| format!("{:12}{}\n", "", line.join(" "))).collect();
        format!("  {:<10}{}:\n{lines}", group.name, group.about)
    };
    let tier =
        |(tier, groups): &(Tier, &[Group])| format!("{}:\n{}", tier.title(), String::from_iter(groups.iter().map(row)));
    steps::TIERS.iter().map(tier).collect()
}

impl Args {
    fn chosen(&self) -> Vec<&'static Step> {
        if self.for_release {
            return release::STEPS.iter().filter_map(|(name, _)| steps::all().find(|it| it.name == *name)).collect();
        }
        if self.rdma || !self.steps.is_empty() {
            let is_named = |name| self.steps.iter().any(|named| named == name) || (self.rdma && name == "rdma");
            let of_group = |group: &'static Group| {
                group.steps.iter().filter(move |step| is_named(group.name) || is_named(step.name))
            };
            return steps::groups().flat_map(of_group).collect();
        }
        let is_chosen = |tier| match tier {
            Tier::Default => !self.only,
            Tier::Lints => self.quick || self.ci || self.all,
            Tier::Ci => self.ci || self.all,
            Tier::All => self.all,
            Tier::ByName => false,
        };
        let groups = steps::TIERS.iter().filter(|(tier, _)| is_chosen(*tier)).flat_map(|(_, groups)| *groups);
        groups.flat_map(|group| group.steps).collect()
    }

    fn is_default_tier(&self) -> bool {
        self.steps.is_empty() && !(self.quick || self.ci || self.all || self.for_release || self.rdma)
    }

    fn is_long(&self, step: &Step) -> bool {
        if self.for_release {
            return release::STEPS.contains(&(step.name, Form::Long));
        }
        self.all || self.rdma || !(self.steps.is_empty() || self.ci)
    }

    /// Returns true if the exit code may be 0 although this step could not run.
    fn excuses(&self, step: &Step) -> bool {
        match step.name {
            "rdma" => self.allow_no_rdma,
            "ucx" | "card" => self.steps.is_empty() && !(self.ci || self.all || need::in_ci()),
            _ => false,
        }
    }
}

struct Done {
    step: &'static Step,
    result: Result<(), Fault>,
    /// What the summary says besides the result.
    notes: Vec<String>,
    took: Duration,
    /// The CPU time of its builds and its tests.
    cpu: Duration,
    /// The end of the output of a build that has failed in the background.
    last_lines: String,
}

/// What the builds of a step have printed in the background.
struct Built {
    step: &'static Step,
    result: Result<(), Fault>,
    output: String,
    took: Duration,
    cpu: Duration,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    if args.list {
        args.chosen().iter().for_each(|step| println!("{:<13} {}", step.name, step.about));
        return Ok(ExitCode::SUCCESS);
    }
    if args.is_default_tier() {
        lean::restart_if_fresh()?;
    }

    let started = Instant::now();
    let journal = args.for_release.then(Journal::of_commit).transpose()?;
    let steps = args.chosen();
    if !args.no_install {
        install(&steps.iter().flat_map(|step| step.needs(args.is_long(step))).copied().collect::<Vec<_>>());
    }
    // Tests mostly wait. In the tiers that take long, what only compiles uses that time.
    let overlaps = (args.ci || args.all) && args.steps.is_empty();
    let (later, first): (Vec<&Step>, Vec<_>) = steps.into_iter().partition(|step| overlaps && !step.builds.is_empty());

    // One build often leaves a core idle, so two run at a time. No test then waits behind a lint for its build.
    let (lints, with_tests): (Vec<_>, Vec<_>) = later.into_iter().partition(|step| step.lines.is_empty());
    let (sender, built) = mpsc::channel();
    let done: Vec<Done> = std::thread::scope(|scope| {
        for (steps, sender) in [(lints, sender.clone()), (with_tests, sender)] {
            scope.spawn(move || steps.into_iter().try_for_each(|step| sender.send(in_background(step, args))));
        }
        let first = first.into_iter().map(|step| match &journal {
            Some(journal) => unless_passed(step, journal, args),
            None => in_foreground(step, None, args),
        });
        first.chain(built.iter().map(|built| in_foreground(built.step, Some(built), args))).collect()
    });
    sum_up(&done, started.elapsed());
    let failed = done.iter().any(|done| matches!(done.result, Err(Fault::Failed(_))));
    let incomplete = done.iter().any(|done| done.result.is_err() && !args.excuses(done.step));
    Ok(ExitCode::from(if failed { 1 } else { 2 * u8::from(incomplete) }))
}

fn check_needs(step: &Step, args: &Args) -> Result<(), Fault> {
    let remedies: Vec<String> =
        step.needs(args.is_long(step)).filter(|need| !need.is_met()).map(Need::remedy).collect();
    if remedies.is_empty() { Ok(()) } else { Err(Fault::NotRun(remedies.join("; "))) }
}

fn in_background(step: &'static Step, args: &Args) -> Built {
    let (started, mut output) = (Instant::now(), String::new());
    let mut cpu = Duration::ZERO;
    let result =
        check_needs(step, args).and_then(|()| run::timed_lines(step.builds, Mode::Background(&mut output), &mut cpu));
    if let Err(Fault::Failed(why)) = &result {
        println!("\n== {} has failed in the background, and its output follows the tests: {why}", step.name);
    }
    Built { step, result, output, took: started.elapsed(), cpu }
}

fn in_foreground(step: &'static Step, built: Option<Built>, args: &Args) -> Done {
    println!("\n== {}: {}", step.name, step.about);
    let started = Instant::now();
    let mut notes = Vec::from_iter(built.as_ref().map(|it| format!("and {} s in the background", it.took.as_secs())));
    let mut cpu = built.as_ref().map_or(Duration::ZERO, |built| built.cpu);

    let failed_build = built.as_ref().filter(|built| matches!(built.result, Err(Fault::Failed(_))));
    let last_lines = failed_build.map_or_else(String::new, |built| last_lines(&built.output));

    let result = match built {
        Some(built) => {
            print!("{}", built.output);
            built.result
        }
        None => check_needs(step, args).and_then(|()| run::timed_lines(step.builds, Mode::Foreground, &mut cpu)),
    };
    notes.extend(seed_note(step, args.seed));
    let commands = step.commands(args.is_long(step));
    let commands: Vec<String> = commands.iter().map(|line| line.replace(SEED, &args.seed.to_string())).collect();
    let lines: Vec<&str> = commands.iter().map(String::as_str).collect();
    let result = result.and_then(|()| run::timed_lines(&lines, Mode::Foreground, &mut cpu));
    Done { step, result, notes, took: started.elapsed(), cpu, last_lines }
}

fn last_lines(output: &str) -> String {
    let lines = Vec::from_iter(output.lines());
    lines[lines.len().saturating_sub(REPEATED_LINES)..].join("\n")
}

fn seed_note(step: &Step, seed: u32) -> Option<String> {
    step.lines.iter().any(|line| line.contains(SEED)).then(|| format!("--seed {seed}"))
}

/// Runs a step and records its result, unless it has passed in an earlier run.
fn unless_passed(step: &'static Step, journal: &Journal, args: &Args) -> Done {
    let mut done = if let Some(Pass { took, cpu, seed }) = journal.pass(step.name) {
        println!("\n== {} has passed in an earlier run", step.name);
        let notes = ["in an earlier run".to_owned()].into_iter().chain(seed_note(step, seed)).collect();
        Done { step, result: Ok(()), notes, took, cpu, last_lines: String::new() }
    } else {
        let done = in_foreground(step, None, args);
        match done.result {
            Ok(()) => journal.record_pass(step.name, Pass { took: done.took, cpu: done.cpu, seed: args.seed }),
            Err(Fault::Failed(_)) => journal.record_failure(step.name),
            Err(Fault::NotRun(_)) => {}
        }
        done
    };

    // A step that passes on its second try has a test that fails now and then.
    let failures = journal.failures(step.name);
    done.notes.extend((failures > 0).then(|| format!("earlier runs that FAILED: {failures}")));
    done
}

fn sum_up(done: &[Done], took: Duration) {
    for done in done.iter().filter(|done| !done.last_lines.is_empty()) {
        println!("\n== the last lines of {}\n{}", done.step.name, done.last_lines);
    }

    println!("\n== summary");
    let rows: Vec<Vec<String>> = done.iter().map(row).collect();
    report::table(&["step", "result", "time", "cpu", "note"], &rows, &[2, 3]);
    println!("\n{} steps in {} min {} s", done.len(), took.as_secs() / 60, took.as_secs() % 60);
    for done in done.iter().filter(|done| matches!(done.result, Err(Fault::NotRun(_)))) {
        println!("NOT CHECKED: {}", done.step.about);
    }
}

fn row(done: &Done) -> Vec<String> {
    let (result, why) = match &done.result {
        Ok(()) => ("ok", None),
        Err(Fault::Failed(why)) => ("FAILED", Some(why.as_str())),
        Err(Fault::NotRun(remedy)) => ("NOT RUN", Some(remedy.as_str())),
    };
    let note = Vec::from_iter(why.into_iter().chain(done.notes.iter().map(String::as_str))).join("; ");
    let seconds = |time: Duration| format!("{} s", time.as_secs());
    vec![done.step.name.to_owned(), result.to_owned(), seconds(done.took), seconds(done.cpu), note]
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{Args, release, steps};

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn chosen(arguments: &str) -> Vec<&'static str> {
        let cli = Cli::try_parse_from(["test"].into_iter().chain(arguments.split_whitespace())).expect("arguments");
        cli.args.chosen().iter().map(|step| step.name).collect()
    }

    #[test]
    fn each_tier_has_the_steps_of_the_one_below() {
        assert_eq!([chosen(""), chosen("--ci --only")].concat(), chosen("--ci"));
        assert!(chosen("--all").starts_with(&chosen("--ci")) && chosen("--ci").starts_with(&chosen("--quick")));
        assert_eq!(chosen("--rdma --allow-no-rdma --no-install"), ["rdma"]);
    }

    #[test]
    fn a_release_repeats_no_step_in_the_form_that_ci_runs() {
        assert_eq!(chosen("--for-release"), Vec::from_iter(release::STEPS.iter().map(|(name, _)| *name)));
        let Cli { args } = Cli::parse_from(["test", "--for-release"]);
        for step in args.chosen() {
            assert_eq!(args.is_long(step), chosen("--ci").contains(&step.name), "{}", step.name);
            assert!(chosen("--all").contains(&step.name), "{}", step.name);
        }
    }

    #[test]
    fn a_name_stands_for_one_step_or_for_one_group() {
        assert_eq!(chosen("hosts loom"), ["wheels", "netns", "users", "loom"]);
        for step in steps::all() {
            assert_eq!(chosen(step.name), [step.name]);
            assert!(steps::groups().all(|group| group.name != step.name), "{}", step.name);
        }
    }
}
