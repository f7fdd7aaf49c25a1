//! Manual pages and shell completion, generated from the command-line definition.

use std::path::Path;

use anyhow::{Context, Result};
use cairn_common::exit::usage;
use cairn_common::text::display_path;
use clap::CommandFactory;
use clap_complete::env::{CompleteEnv, Shells};

use crate::args::Cli;

/// Environment variable that the completion scripts set to request completions.
const COMPLETE_VAR: &str = "CAIRN_COMPLETE";

/// Prints completions and exits, if the shell requested them.
pub(crate) fn complete_if_requested() {
    CompleteEnv::with_factory(Cli::command).var(COMPLETE_VAR).complete();
}

/// Returns the script that registers completion in `shell`.
pub(crate) fn script(shell: clap_complete::Shell) -> Result<Vec<u8>> {
    let shells = Shells::builtins();
    let name = shell.to_string();
    let shell = shells.completer(&name).ok_or_else(|| usage(format!("{name}: not supported")))?;
    let mut script = Vec::new();
    shell
        .write_registration(COMPLETE_VAR, "cairn", "cairn", "cairn", &mut script)
        .context("writing the script")?;
    Ok(script)
}

/// Writes the manual pages of all programs, generated from their help text.
pub(crate) fn write_man_pages(directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory).with_context(|| display_path(directory))?;
    for program in [Cli::command()].into_iter().chain(bins::commands()) {
        clap_mangen::generate_to(program, directory).with_context(|| display_path(directory))?;
    }
    Ok(())
}
