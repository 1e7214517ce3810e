//! The parts of the table finder that need only tokens, and none of its state.

use writ_model::OpaqueReason;

use super::lexer::{TokenKind, Tokens, syntax_error};
use super::tokens::{ObjectName, before};
use super::words::starts_select_list;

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

/// Reads the head of a `DELETE`. Returns the targets of its multiple-table form, and the start of
/// its table list. The head starts at `start`, and has one of three forms:
///
/// - `targets FROM tables`
/// - `FROM targets USING tables`
/// - `FROM table`, which has no list of targets
pub(super) fn read_delete_targets(
    tokens: &Tokens,
    start: usize,
) -> Result<(Vec<ObjectName>, usize), OpaqueReason> {
    let starts_with_from = tokens.keyword(start) == "from";
    let first_name_at = if starts_with_from { start + 1 } else { start };

    // The targets are separated by commas, and each can end with `.*`.
    let mut targets = Vec::new();
    let mut at = first_name_at;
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

    match tokens.keyword(at) {
        "from" if !starts_with_from => Ok((targets, at + 1)),
        "using" if starts_with_from => Ok((targets, at + 1)),
        // Without USING, the name after FROM starts the table list.
        _ if starts_with_from => Ok((Vec::new(), first_name_at)),
        _ => Err(syntax_error("DELETE needs FROM")),
    }
}

/// Returns true if the `WITH` at `at` starts a list of CTEs, unlike `WITH ROLLUP`. A CTE can have
/// the name of such an option, but `AS` or a column list then follows it.
pub(super) fn starts_cte_list(tokens: &Tokens, at: usize) -> bool {
    !matches!(tokens.keyword(at + 1), "rollup" | "cube" | "ties" | "query")
        || tokens.keyword(at + 2) == "as"
        || tokens.is_symbol(at + 2, b'(')
}

/// Returns true if the parenthesis that opens at `at` is a whole item of its select list.
pub(super) fn is_whole_select_item(tokens: &Tokens, at: usize) -> bool {
    let previous = before(at);
    let next = tokens.skip_group(at);
    let starts_item =
        tokens.is_symbol(previous, b',') || starts_select_list(tokens.keyword(previous));
    let ends_item = matches!(tokens.kind(next), TokenKind::Symbol(b',') | TokenKind::End)
        || matches!(tokens.keyword(next), "as" | "from");
    starts_item && ends_item
}
