//! Installs what is missing. Outside CI it asks first, except for the copies of UCX and libibverbs, which stay below `target/`.

use std::{
    collections::BTreeSet,
    io::{IsTerminal, Write},
};

use crate::{
    need::{self, Need, Source},
    run::{self, Mode},
    shell::works,
    ucx, verbs,
};

/// Installs what it can. The caller finds out with [`Need::is_met`] what is still missing.
pub(crate) fn install(needs: &[Need]) {
    let missing: BTreeSet<Source> = needs.iter().filter(|need| !need.is_met()).map(|need| need.source).collect();
    let (mut packages, mut lines) = (Vec::new(), Vec::new());
    for source in &missing {
        match source {
            Source::Debian(names) => packages.push(*names),
            Source::Conda { folder, packages } if need::MICROMAMBA.is_met() => lines.push(format!(
                "micromamba create --yes --quiet --prefix ./target/tools/{folder} --override-channels -c conda-forge {packages}"
            )),
            Source::Conda { packages, .. } => println!("setup: micromamba is missing, which would install {packages}"),
            Source::CopyOfUcx | Source::CopyOfVerbs(_) | Source::User(_) => {}
        }
    }
    lines.splice(0..0, apt(&packages.join(" ")));
    if !lines.is_empty() && user_agrees(&lines) {
        for line in &lines {
            if run::lines(&[line], Mode::Foreground).is_err() {
                println!("setup: that failed, so the steps that need it will not run");
            }
        }
    }
    if missing.contains(&Source::CopyOfUcx) && ucx::needs_copy() {
        println!("setup: this machine has no UCX, so a copy goes to target/ucx");
        if run::lines(&["sh xtask/scripts/fetch-ucx.sh target/ucx"], Mode::Foreground).is_err() {
            println!("setup: UCX could not be downloaded");
        }
    }
    if missing.iter().any(|source| matches!(source, Source::CopyOfVerbs(_))) && !verbs::has_copy() {
        println!("setup: the simulated card needs a UCX with verbs and their headers, so a copy goes to target/verbs");
        if run::lines(&["sh xtask/scripts/fetch-verbs.sh target/verbs"], Mode::Foreground).is_err() {
            println!("setup: they could not be downloaded");
        }
    }
}

/// The lines that install Debian packages.
fn apt(packages: &str) -> Vec<String> {
    if packages.is_empty() {
        return Vec::new();
    }
    if !works("apt-get --version") {
        println!("setup: this machine has no apt-get; install what Debian calls {packages}");
        return Vec::new();
    }
    let sudo = if need::ROOT.is_met() { "" } else { "sudo " };
    let install = "env DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-remove --no-install-recommends";
    vec![format!("{sudo}apt-get -qq update"), format!("{sudo}{install} {packages}")]
}

fn user_agrees(lines: &[String]) -> bool {
    if need::in_ci() {
        return true;
    }
    println!("setup: some tools are missing. These commands install them:\n    {}", lines.join("\n    "));
    if !std::io::stdin().is_terminal() {
        println!("setup: there is no terminal to ask on, so nothing is installed");
        return false;
    }
    print!("Run them? [y/N] ");
    let mut answer = String::new();
    let asked = std::io::stdout().flush().and_then(|()| std::io::stdin().read_line(&mut answer));
    asked.is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}
