//! The parts of the table finder that need only tokens, and none of its state.

use writ_model::OpaqueReason;

use super::lexer::{Tokens, syntax_error};
use super::tokens::{ObjectName, before};

/// Refuses a word that starts something which the finder has not read as such.
pub(super) fn check_unread_word(tokens: &Tokens, at: usize) -> Result<(), OpaqueReason> {
    if tokens.is_symbol(before(at), b'.') {
        return Ok(());
    }

    match (tokens.keyword(at), tokens.keyword(at + 1)) {
        ("procedure", _) => Err(OpaqueReason::UnknownNode("the PROCEDURE clause".into())),
        ("use" | "ignore" | "force", "index" | "key") => {
            Err(syntax_error("an index hint must follow the name of a table"))
        }
        // These two are also functions.
        ("insert" | "replace", _) if tokens.is_symbol(at + 1, b'(') => Ok(()),
        (verb @ ("insert" | "replace" | "update" | "delete"), _) => {
            Err(syntax_error(&format!("{} was not expected here", verb.to_uppercase())))
        }
        _ => Ok(()),
    }
}

/// Reads the head of a `DELETE`. Returns the targets of its multiple-table form, and the start of its table list.
pub(super) fn read_delete_targets(
    tokens: &Tokens,
    start: usize,
) -> Result<(Vec<ObjectName>, usize), OpaqueReason> {
    let first = tokens.skip_phrase(start, &["from"]);
    let mut targets = Vec::new();
    let mut at = first;

    while let Some(name) = tokens.object_name(at) {
        at = name.tokens.end;
        targets.push(name);
        if tokens.is_symbol(at, b'.') && tokens.is_symbol(at + 1, b'*') {
            at += 2;
        }
        if !tokens.is_symbol(at, b',') {
            break;
        }
        at += 1;
    }

    let starts_with_from = first > start;
    let word_after_targets = if starts_with_from { "using" } else { "from" };
    if tokens.keyword(at) == word_after_targets {
        return Ok((targets, at + 1));
    }
    if !starts_with_from {
        return Err(syntax_error("DELETE needs FROM"));
    }
    Ok((Vec::new(), first))
}
