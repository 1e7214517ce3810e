//! Tests of argument parsing and of the help texts.

use clap::{CommandFactory, Parser};

use super::{Cli, GLOBAL_OPTIONS_HEADING, parse_duration_ms};

/// Returns `command` and all commands below it, each with its full name.
fn all_commands(name: &str, command: &clap::Command) -> Vec<(String, clap::Command)> {
    let mut all = vec![(name.to_owned(), command.clone())];
    for child in command.get_subcommands().filter(|child| child.get_name() != "help") {
        all.extend(all_commands(&format!("{name} {}", child.get_name()), child));
    }
    all
}

fn command_tree() -> Vec<(String, clap::Command)> {
    let mut root = Cli::command();
    root.build();
    all_commands("writ", &root)
}

fn is_missing(help: Option<&clap::builder::StyledStr>) -> bool {
    help.is_none_or(|help| help.to_string().trim().is_empty())
}

#[test]
fn every_command_and_argument_has_help() {
    let tree = command_tree();
    assert!(tree.iter().any(|(name, _)| name == "writ identities password set"));
    let mut missing = Vec::new();
    for (name, command) in &tree {
        if is_missing(command.get_about()) {
            missing.push(name.clone());
        }
        let undocumented = command.get_arguments().filter(|arg| is_missing(arg.get_help()));
        missing.extend(undocumented.map(|arg| format!("{name}: {}", arg.get_id())));
    }
    assert!(missing.is_empty(), "no help for:\n{}", missing.join("\n"));
}

#[test]
fn help_shows_no_empty_default() {
    for (name, mut command) in command_tree() {
        let help = command.render_long_help().to_string();
        assert!(!help.contains("[default: \"\"]") && !help.contains("[default: ]"), "{name}");
    }
}

#[test]
fn global_options_are_listed_under_their_own_heading() {
    for (name, mut command) in command_tree() {
        let help = command.render_help().to_string();
        let (own, global) =
            help.split_once(&format!("\n{GLOBAL_OPTIONS_HEADING}:\n")).expect(&name);
        for option in ["--control-plane <", "--token-file <", "--ca <", "--json"] {
            assert!(!own.contains(option), "{name}: {help}");
            assert_eq!(global.matches(option).count(), 1, "{name}: {help}");
        }
    }
}

#[test]
fn the_help_lists_every_command_in_one_group() {
    let root = Cli::command();
    let visible = root.get_subcommands().filter(|it| !it.is_hide_set());
    let mut visible = Vec::from_iter(visible.map(clap::Command::get_name));
    let mut grouped = super::help::GROUPS.map(|(_, names)| names).concat();
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, visible);
}

#[test]
fn the_clap_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn parsing_a_duration_requires_a_number_and_a_unit() {
    assert_eq!(parse_duration_ms("90s"), Ok(90_000));
    assert_eq!(parse_duration_ms("1d"), Ok(86_400_000));
    assert_eq!(parse_duration_ms("250ms"), Ok(250));
    assert!(parse_duration_ms("90").is_err());
    assert!(parse_duration_ms("s").is_err());
    assert!(parse_duration_ms("99999999999999999999d").is_err());
}

#[test]
fn dev_takes_flags_or_a_subcommand() {
    let parse = |line: &str| Cli::try_parse_from(line.split(' '));
    assert!(parse("writ dev --separate --detach --port-base 7400 --data-dir d").is_ok());
    assert!(parse("writ dev stop --data-dir d").is_ok());
    assert!(parse("writ dev start edge --data-dir d").is_ok());
    assert!(parse("writ dev start moon").is_err());
    assert!(parse("writ approvals deny apr-1").is_err(), "a denial needs a reason");
}
