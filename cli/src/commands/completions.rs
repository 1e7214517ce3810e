//! Shell completion scripts and manual pages. They need no login or configuration.

use std::path::Path;

use clap::CommandFactory;
use clap_complete::Shell;

use crate::args::Cli;
use crate::failure::{CommandOutcome, Result, file_error};

/// Prints the completion script for `shell`.
pub(crate) fn run(shell: Shell) -> CommandOutcome {
    crate::output::print_line(generate_script(shell).trim_end());
    CommandOutcome::Done
}

/// Writes one manual page for each command into `directory`.
pub(crate) fn write_man_pages(directory: &Path) -> Result<CommandOutcome> {
    clap_mangen::generate_to(Cli::command(), directory)
        .map_err(|error| file_error(directory, error))?;
    Ok(CommandOutcome::Done)
}

/// Generates the script in memory, because `clap_complete` panics if it writes to a closed pipe.
fn generate_script(shell: Shell) -> String {
    let mut script = Vec::<u8>::new();
    clap_complete::generate(shell, &mut Cli::command(), "writ", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn every_shell_completes_subcommands_and_flags() {
        for shell in Shell::value_variants() {
            let script = generate_script(*shell);
            for word in ["databases", "classify", "password-file", "token-file"] {
                assert!(script.contains(word), "{shell} does not complete {word}");
            }
            assert!(
                crate::output::escape_unprintable(&script) == script,
                "printing alters {shell}"
            );
        }
    }
}
