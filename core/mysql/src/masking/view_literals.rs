//! Finds the literals of a view that could compare differently in a session's own SQL (E10).
//!
//! A literal has the collation of the connection that has sent it, unless it meets a column. `COLLATE` cannot restore the
//! view's collation, because it would also override that of such a column.

use std::ops::Range;

use crate::syntax::lexer::{TokenKind, Tokens};
use crate::syntax::tokens::before;

/// Fails if the `definition` of a view could give another result under the collation `of_session` than under `of_view`.
pub(super) fn check_collation(
    definition: &Tokens,
    of_view: &str,
    of_session: &str,
) -> Result<(), String> {
    if of_view == of_session {
        return Ok(());
    }

    let is_case_sensitive = ["binary", "_bin", "_cs"].iter().any(|it| of_session.ends_with(it));
    let mut strings = (0..definition.len()).filter(|at| definition.kind(*at) == TokenKind::String);
    if is_case_sensitive && strings.next().is_some() {
        return Err("it has a literal, and this session's collation_connection is case-sensitive, unlike the view's".to_owned());
    }
    if strings.any(|at| may_depend_on_collation(definition, at)) {
        return Err(format!(
            "it compares literals, which needs SET collation_connection = {of_view}"
        ));
    }
    Ok(())
}

/// Returns true if two collations that ignore case could disagree on a use of the string at `at`.
fn may_depend_on_collation(tokens: &Tokens, at: usize) -> bool {
    if !has_connection_collation(tokens, at) {
        return false;
    }
    if let Some(other) = left_operand(tokens, at)
        && has_connection_collation(tokens, other)
    {
        return true;
    }

    // Such collations differ in accents, in ignored characters and in trailing spaces.
    let text = tokens.text(at..at + 1);
    let is_plain = !text.ends_with(" '")
        && text.bytes().all(|byte| byte == b' ' || (byte.is_ascii_graphic() && byte != b'\\'));

    let is_result = tokens.keyword(at + 1) == "as"
        || matches!(tokens.keyword(before(at)), "then" | "else" | "separator");
    !is_plain && !is_result && !meets_column(tokens, at)
}

/// Returns true for a string without a character set of its own, such as `_binary`.
fn has_connection_collation(tokens: &Tokens, at: usize) -> bool {
    tokens.kind(at) == TokenKind::String && !tokens.keyword(before(at)).starts_with('_')
}

/// Returns the last token of the value with which the one at `at` is compared, if a comparison operator precedes `at`.
fn left_operand(tokens: &Tokens, at: usize) -> Option<usize> {
    let is_operator = |at: usize| {
        matches!(tokens.kind(at), TokenKind::Symbol(b'=' | b'<' | b'>' | b'!'))
            || matches!(tokens.keyword(at), "between" | "in" | "like" | "not" | "regexp")
    };
    let operand = (0..at).rev().find(|at| !is_operator(*at))?;
    (operand + 1 < at).then_some(operand)
}

/// Returns true if the string at `at` is compared with a column, or is an argument beside one.
fn meets_column(tokens: &Tokens, at: usize) -> bool {
    if let Some(operand) = left_operand(tokens, at) {
        return is_from_column(tokens, operand);
    }

    let is_list_item = matches!(tokens.kind(before(at)), TokenKind::Symbol(b'(' | b','))
        && matches!(tokens.kind(at + 1), TokenKind::Symbol(b')' | b','));
    match enclosing_group(tokens, at) {
        Some(list) if is_list_item => match left_operand(tokens, list.start) {
            Some(operand) => is_from_column(tokens, operand),
            None => has_column(tokens, list),
        },
        Some(_) | None => false,
    }
}

/// Returns true if the value that ends at `last` is a column, or a call that has one.
fn is_from_column(tokens: &Tokens, last: usize) -> bool {
    if tokens.is_symbol(last, b')') {
        return enclosing_group(tokens, last).is_some_and(|group| has_column(tokens, group));
    }
    has_column(tokens, last..last + 1)
}

/// The server quotes every name in a definition.
fn has_column(tokens: &Tokens, mut range: Range<usize>) -> bool {
    range.any(|at| tokens.kind(at) == TokenKind::Name)
}

/// Returns the innermost parentheses that include the token at `at`.
fn enclosing_group(tokens: &Tokens, at: usize) -> Option<Range<usize>> {
    let open = (0..at).rev().find(|open| tokens.skip_group(*open) > at)?;
    Some(open..tokens.skip_group(open))
}
