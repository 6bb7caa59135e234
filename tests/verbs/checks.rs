//! The card's own test, `tests/card/check.c`, and the two reasons for which a case fails on the card although its process succeeds.

use std::{path::PathBuf, process::Command};

use libtest_mimic::{Failed, Trial};
use testkit::child::card::Fabric;

pub fn trials() -> Vec<Trial> {
    let mut trials = vec![Trial::test("card/a_case_that_sends_nothing_fails", a_case_that_sends_nothing_fails)];
    let Some(folder) = std::env::var_os("CARD_BUILD") else { return trials };

    let program = PathBuf::from(folder).join("check");
    let list = Command::new(&program).output().expect("the card's test is built");
    assert!(list.status.success() && !list.stdout.is_empty(), "{list:?}");

    for case in String::from_utf8_lossy(&list.stdout).lines() {
        let mut command = Command::new(&program);
        command.arg(case);
        let has_dead_key = case.ends_with("is_a_dead_key");
        trials.push(Trial::test(format!("card/{case}"), move || check(command, has_dead_key)));
    }
    trials
}

fn check(mut command: Command, has_dead_key: bool) -> Result<(), Failed> {
    let fabric = Fabric::new().ok_or("this needs the card")?;
    fabric.attach(&mut command);
    let output = command.output()?;
    assert!(output.status.success(), "{output:?}");

    let verdict = fabric.judge("check");
    assert_eq!(verdict.as_ref().is_err_and(|why| why.contains("dead key")), has_dead_key, "{verdict:?}");
    Ok(())
}

fn a_case_that_sends_nothing_fails() -> Result<(), Failed> {
    let fabric = Fabric::new().ok_or("this needs the card")?;
    assert_eq!(fabric.judge("any_case"), Err("nothing went over the card".to_owned()));
    Ok(())
}
