//! Tests that every command and flag mentioned in a message or in the documentation exists.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{ArgAction, Command, CommandFactory};

use super::Cli;

/// The files and directories to scan, relative to the repository root.
const SCANNED_PATHS: [&str; 11] = [
    "README.md",
    "SECURITY.md",
    "docs",
    "cli",
    "control-plane",
    "core",
    "edge-proxy",
    "audit-lake",
    "proto",
    "node",
    "deploy",
];

/// Collects the Rust and Markdown files under `path`, except tests and the generated CLI reference.
fn collect_source_files(path: PathBuf, found: &mut Vec<PathBuf>) {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    if ["tests", "tests.rs", "mentions.rs", "cli.md"].contains(&name.as_str()) {
        return;
    }
    match fs::read_dir(&path) {
        Ok(entries) => {
            entries.for_each(|entry| collect_source_files(entry.expect("an entry").path(), found))
        }
        Err(_) if name.ends_with(".rs") || name.ends_with(".md") => found.push(path),
        Err(_) => {}
    }
}

/// Returns the command lines that `text` mentions: in backticks, in hints and, for a Markdown page,
/// in examples.
fn mentioned_commands(text: &str, is_page: bool) -> Vec<String> {
    // Join continued string literals, comment lines and the lines of a paragraph.
    let mut joined = String::new();
    for line in text.lines() {
        let line = line.trim().trim_start_matches("///").trim_start_matches("//!").trim_start();
        match line.strip_suffix('\\') {
            Some(continued) => joined.push_str(continued),
            None => joined.extend([line, " "]),
        }
    }

    // Each pair is the text that opens a mention, and the characters that can close it. The pairs
    // cover backticks, two positions of a string literal in Rust source, and a hint after a colon.
    let delimiters =
        [("`writ ", "`"), ("list: \"writ ", "\""), (", \"writ ", "\""), (": writ ", "\";")];
    let mut commands = Vec::new();
    for (opening, closing_chars) in delimiters {
        for after_opening in joined.split(opening).skip(1) {
            let command =
                after_opening.split(|c| closing_chars.contains(c)).next().unwrap_or_default();
            commands.push(command.to_owned());
        }
    }

    if is_page {
        // An example is a line that starts with the program's name, at the margin or as indented
        // code. A backslash continues it on the next line.
        let text = text.replace("\\\n", " ");
        for line in text.lines() {
            let is_example = line.starts_with("    ") || !line.starts_with(' ');
            if is_example && let Some(command) = line.trim().strip_prefix("writ ") {
                commands.push(command.to_owned());
            }
        }
        for line in text.lines() {
            // A shell substitution can hold a command too.
            let Some(substitution) = line.split("$(writ ").nth(1) else { continue };
            let command = substitution.split(')').next().unwrap_or_default();
            commands.push(command.to_owned());
        }
    }

    commands
}

/// Splits a command line into words, up to the first shell operator. Placeholders are dropped, and
/// a quoted string counts as one word.
fn split_command_line(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (number, part) in line.replace("\\\"", "\"").split('"').enumerate() {
        match number % 2 {
            0 => words.extend(part.split_whitespace().map(str::to_owned)),
            _ => words.push("QUOTED".to_owned()),
        }
    }
    let ends =
        |word: &String| matches!(word.as_str(), "|" | "\\|" | "&&" | "#" | ">" | "<" | "--" | "·");
    let end = words.iter().position(ends).unwrap_or(words.len());
    words.truncate(end);
    let bare = words.iter().map(|word| word.trim_matches(['[', ']']));
    bare.filter(|word| !word.starts_with(['…', '{'])).map(str::to_owned).collect()
}

/// Returns the first unknown subcommand or flag in `line`, which holds the arguments after `writ`.
fn find_unknown_argument(line: &str) -> Option<String> {
    let mut cli = Cli::command();
    cli.build();

    // A message about any service names it with a placeholder.
    let line = &line.replace("{name} --config", "edge --config");
    let mut command: &Command = &cli;
    let mut words = split_command_line(line).into_iter().peekable();
    while let Some(word) = words.next() {
        // Punctuation of the surrounding sentence is not part of the word.
        let word = word.trim_end_matches([';', ',', '.', ':', ')', '\'']);

        if let Some(flag) = word.strip_prefix("--") {
            // A long flag is written as `--name`, `--name=value` or `--name value`.
            let name = flag.split('=').next().unwrap_or_default();
            let argument = command.get_arguments().find(|arg| arg.get_long() == Some(name));
            let Some(argument) = argument else { return Some(format!("no --{name}")) };

            // Skip the value. A mention may leave it out and continue with another flag.
            if takes_value(argument) && !flag.contains('=') {
                words.next_if(|next| !next.starts_with("--"));
            }
        } else if let Some(letter) = short_flag_letter(word) {
            let argument = command.get_arguments().find(|arg| arg.get_short() == Some(letter));
            let Some(argument) = argument else { return Some(format!("no {word}")) };
            if takes_value(argument) {
                words.next();
            }
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if command.get_positionals().next().is_none() {
            // Any other word must be a positional argument, but this command takes none.
            return Some(format!("no `{word}`"));
        }
    }

    None
}

/// Returns true if the flag is followed by a value.
fn takes_value(argument: &clap::Arg) -> bool {
    matches!(argument.get_action(), ArgAction::Set | ArgAction::Append)
}

/// Returns the letter of `word` if it is a short flag, such as `-f`.
fn short_flag_letter(word: &str) -> Option<char> {
    word.strip_prefix('-')?.parse().ok()
}

#[test]
fn every_command_mentioned_in_docs_and_messages_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut all = Vec::new();
    SCANNED_PATHS.iter().for_each(|path| collect_source_files(root.join(path), &mut all));
    let mut count = 0;
    let mut wrong = Vec::new();
    for path in all {
        let text = fs::read_to_string(&path).expect("a text");
        for line in mentioned_commands(&text, path.extension().is_some_and(|e| e == "md")) {
            count += 1;
            wrong.extend(
                find_unknown_argument(&line)
                    .map(|why| format!("{}: `writ {line}`: {why}", path.display())),
            );
        }
    }
    assert!(count > 100, "only {count} were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn mentions_of_unknown_subcommands_and_flags_are_detected() {
    let rust =
        "list: \"writ databases environments\",\n\"say `writ edges \\\n    remov {name}` first\"";
    let page = "Text.\n\n    writ audit verify DIR --kee FILE   # proves it\n    TOKEN=$(writ token isue)\n";
    let found: Vec<_> = [mentioned_commands(rust, false), mentioned_commands(page, true)].concat();
    let wrong: Vec<_> = found.iter().filter_map(|line| find_unknown_argument(line)).collect();
    assert_eq!(wrong, ["no `remov`", "no `environments`", "no --kee", "no `isue`"]);
    for right in [
        "edges kill SESSION --reason \"it blocks the shop\"",
        "join-token … --replace edge-1",
        "login --invitation",
    ] {
        assert_eq!(find_unknown_argument(right), None, "{right}");
    }
}
