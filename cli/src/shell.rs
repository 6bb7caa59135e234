//! Completion scripts and manual pages, generated from the command line's definition.

use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
};

use clap::Command;
use clap_complete::Shell;

use crate::{
    Done,
    exit::{Exit, Failure},
};

pub(crate) const COMPLETIONS_HELP: &str = "\
Examples:
  ucrpc completions bash > /etc/bash_completion.d/ucrpc
  ucrpc completions zsh > \"${fpath[1]}/_ucrpc\"
  ucrpc completions fish > ~/.config/fish/completions/ucrpc.fish";

/// Arguments of `completions`.
#[derive(clap::Args)]
pub(crate) struct Completions {
    /// The shell
    shell: Shell,
}

/// Arguments of `man`.
#[derive(clap::Args)]
pub(crate) struct Man {
    /// Writes a page for every command into this directory instead, for example /usr/local/share/man/man1
    dir: Option<PathBuf>,
}

pub(crate) fn completions(args: &Completions, mut tool: Command) -> Done {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut tool, "ucrpc", &mut script);
    Ok(io::stdout().write_all(&script)?)
}

pub(crate) fn man(args: &Man, tool: Command) -> Done {
    let Some(dir) = &args.dir else {
        let mut page = Vec::new();
        clap_mangen::Man::new(tool).render(&mut page)?;
        return Ok(io::stdout().write_all(&page)?);
    };
    let failed = |e: io::Error| Failure::new(Exit::Failed, format!("cannot write to {}: {e}", dir.display()));
    fs::create_dir_all(dir).map_err(failed)?;
    clap_mangen::generate_to(tool, dir).map_err(failed)
}
