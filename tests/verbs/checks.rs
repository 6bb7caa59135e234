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
        let fault = ["dead key", "early release"].into_iter().find(|fault| case.replace('_', " ").ends_with(fault));
        trials.push(Trial::test(format!("card/{case}"), move || check(command, fault)));
    }
    trials
}

fn check(mut command: Command, fault: Option<&str>) -> Result<(), Failed> {
    let fabric = Fabric::new().ok_or("this needs the card")?;
    fabric.attach(&mut command);
    let output = command.output()?;
    assert!(output.status.success(), "{output:?}");

    let why = fabric.judge("check").err().unwrap_or_default();
    assert!(fault.map_or(!why.contains("faults"), |fault| why.contains(fault)), "{why}");
    Ok(())
}

fn a_case_that_sends_nothing_fails() -> Result<(), Failed> {
    let fabric = Fabric::new().ok_or("this needs the card")?;
    assert_eq!(fabric.judge("any_case"), Err("nothing went over the card".to_owned()));
    Ok(())
}
