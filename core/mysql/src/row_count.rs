//! Gives `ROW_COUNT()` the value that it had before the edge sent a statement of its own (E10).

use std::collections::HashSet;

use crate::masking::{Edit, splice};
use crate::syntax::lexer::{ServerVersion, Tokens, tokenize};
use crate::syntax::tokens::{before, quote_name};

/// The keywords that can follow a select list.
const SELECT_LIST_ENDS: [&str; 8] =
    ["from", "into", "where", "group", "having", "order", "limit", "union"];

/// Replaces each call of `ROW_COUNT()` with `count`. Returns `None` if `sql` has a syntax error.
#[must_use]
pub fn replace_row_count(
    sql: &[u8],
    version: ServerVersion,
    is_latin1: bool,
    count: i64,
) -> Option<Vec<u8>> {
    let tokens = tokenize(sql, version, is_latin1).ok()?;
    let items: HashSet<_> = select_items(&tokens).into_iter().collect();

    let is_call = |at: usize| {
        tokens.identifier(at) == Some("row_count")
            && tokens.is_symbol(at + 1, b'(')
            && tokens.is_symbol(at + 2, b')')
            && !tokens.is_symbol(before(at), b'.')
    };

    let mut edits = Vec::new();
    for start in (0..tokens.len()).filter(|at| is_call(*at)) {
        let call = start..start + 3;
        let mut value = format!("CAST({count} AS SIGNED)");
        // The server names a column without an alias after its text.
        if items.contains(&call) {
            value += &format!(" AS {}", quote_name(&tokens.text(call.clone())));
        }
        edits.push(Edit { range: tokens.span(call), sql: value });
    }
    Some(splice(&tokens.sql, edits))
}

/// Returns the items of the outermost select list.
fn select_items(tokens: &Tokens) -> Vec<std::ops::Range<usize>> {
    if tokens.keyword(0) != "select" {
        return Vec::new();
    }

    let mut positions = tokens.top_level(1..tokens.len());
    let end = positions.find(|at| SELECT_LIST_ENDS.contains(&tokens.keyword(*at)));
    tokens.split_at_commas(1..end.unwrap_or(tokens.len()))
}
