//! The top-level help, which groups the commands by who uses them.

use std::fmt::Write;

use clap::builder::StyledStr;
use clap::{Command, CommandFactory};

use super::Cli;

/// Each heading with its commands. A test checks that every visible command is listed once.
pub(super) const GROUPS: [(&str, &[&str]); 6] = [
    ("For everyone", &["login", "connect", "console", "access", "approvals", "whoami", "logout"]),
    ("For developers", &["migrate", "changes", "undo", "templates", "token", "dev", "completions"]),
    ("For pipelines and AI agents", &["run", "jobs", "lineage", "agent", "mcp"]),
    (
        "For administrators",
        &[
            "scan",
            "apply",
            "databases",
            "environments",
            "identities",
            "identity-providers",
            "policy",
            "channels",
        ],
    ),
    ("For auditors and security teams", &["audit", "alerts", "detections", "reviews", "evidence"]),
    (
        "For operators",
        &[
            "init",
            "join",
            "join-token",
            "doctor",
            "health",
            "cluster",
            "edges",
            "control-plane",
            "edge",
            "lake",
        ],
    ),
];

const TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}";

/// Returns the parser of the command line. clap has one heading for all subcommands, so they are hidden and listed here.
pub(crate) fn grouped_command() -> Command {
    let command = Cli::command();
    let list = list_commands(&command);
    command
        .mut_subcommands(|subcommand| subcommand.hide(true))
        .override_usage("writ [OPTIONS] <COMMAND>")
        .help_template(TEMPLATE)
        .before_help(list)
}

fn list_commands(root: &Command) -> StyledStr {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);

    // Writing to a string cannot fail.
    let mut list = StyledStr::new();
    for (heading, names) in GROUPS {
        let _ = writeln!(list, "{header}{heading}:{header:#}");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {literal}{name:width$}{literal:#}  {about}");
        }
        list.push_str("\n");
    }

    list.push_str("Add --help to a command to see its options.");
    list
}
