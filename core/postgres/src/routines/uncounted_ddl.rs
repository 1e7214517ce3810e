//! Finds the statements in stored code that remove or rewrite rows without the server counting them (E11).
//!
//! The search reads words, so it also covers dynamic SQL. It may report too much.

use std::collections::BTreeSet;

use writ_model::catalog::FIRST_USER_OID;
use writ_model::{Catalog, Function};

use super::body_tokens::{has_token, neighbor, tokenize};

/// The commands, each as words that occur in one statement.
const UNCOUNTED_COMMANDS: [&[&str]; 8] = [
    &["truncate"],
    &["drop", "table"],
    &["drop", "materialized"],
    &["drop", "owned"],
    &["drop", "cascade"],
    &["alter", "table", "type"],
    &["alter", "table", "detach"],
    &["alter", "table", "no", "inherit"],
];

/// Returns true if the body `text` may truncate, drop or rewrite a permanent table.
pub(super) fn may_remove_rows_by_ddl(text: &str, catalog: &Catalog) -> bool {
    let lowercase = text.to_ascii_lowercase();
    if !["truncate", "drop", "alter"].iter().any(|word| lowercase.contains(word)) {
        return false;
    }

    let tokens = tokenize(&without_trigger_operations(text));
    let is_dynamic = has_token(&tokens, "execute");
    let mut statements = tokens.split(|token| token == ";");
    statements.any(|statement| {
        has_uncounted_command(statement) && (is_dynamic || may_reach_table(statement, catalog))
    })
}

/// Empties each constant `'TRUNCATE'` in `text` that is only a value of `TG_OP`, and cannot become a command.
fn without_trigger_operations(text: &str) -> String {
    const CONSTANT: &str = "'TRUNCATE'";
    let has_execute = has_token(&tokenize(&text.replace(CONSTANT, "''")), "execute");

    let mut parts = text.split(CONSTANT);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        let may_run = has_execute || rest.trim_start().starts_with("||");
        let is_kept = may_run && !ends_in_comparison_with_operation(&result);
        result.push_str(if is_kept { CONSTANT } else { "''" });
        result.push_str(rest);
    }
    result
}

/// Returns true if a constant after `text` is compared with `TG_OP`, alone or in a list, or is a label of `CASE`.
fn ends_in_comparison_with_operation(text: &str) -> bool {
    const SKIPPED_WORDS: [&str; 8] =
        ["", "not", "in", "any", "array", "insert", "update", "delete"];

    let words = text.rsplit(|it: char| it.is_whitespace() || "=<>!([,'".contains(it));
    let mut words = words.map(str::to_ascii_lowercase);
    let previous = words.find(|word| !SKIPPED_WORDS.contains(&word.as_str()));
    matches!(previous.as_deref(), Some("tg_op" | "when"))
}

fn has_uncounted_command(statement: &[String]) -> bool {
    // ON COMMIT DROP belongs to a new temporary table.
    let has_word = |word: &&str| {
        let mut tokens = statement.iter().enumerate();
        tokens.any(|(at, token)| token == word && neighbor(statement, at, -1) != "commit")
    };
    UNCOUNTED_COMMANDS.iter().any(|command| command.iter().all(has_word))
}

/// Returns false if a statement can affect only relations that the catalog lacks, such as temporary tables.
fn may_reach_table(statement: &[String], catalog: &Catalog) -> bool {
    let mut relations = catalog.relations().iter().filter(|relation| !relation.is_system());
    has_token(statement, "cascade")
        || has_token(statement, "owned")
        || relations.any(|relation| has_token(statement, &relation.name.to_lowercase()))
}

/// Returns the user-defined functions and procedures whose name the body `text` has before a parenthesis.
pub(super) fn routines_named_in<'c>(text: &str, catalog: &'c Catalog) -> Vec<&'c Function> {
    let tokens = tokenize(text);
    let mut called = BTreeSet::new();
    for (at, token) in tokens.iter().enumerate() {
        if neighbor(&tokens, at, 1) == "(" {
            called.insert(token.as_str());
        }
    }

    let user_defined = catalog.functions().iter().filter(|it| it.oid >= FIRST_USER_OID);
    user_defined.filter(|it| called.contains(it.name.to_lowercase().as_str())).collect()
}
