//! Finds the literals of a view that could compare differently in a session's own SQL (E10).
//!
//! A literal has the collation of the connection that has sent it, unless it meets a column. `COLLATE` cannot restore the
//! view's collation, because it would also override that of such a column.

use std::ops::Range;

use crate::syntax::lexer::{TokenKind, Tokens};
use crate::syntax::tokens::before;

/// The query of a view, and the collation under which it was created.
pub(super) struct ViewLiterals<'a> {
    pub(super) tokens: &'a Tokens,
    pub(super) collation: &'a str,
    /// The statement that reads the view.
    pub(super) statement: &'a Tokens,
}

impl ViewLiterals<'_> {
    /// Fails if the query, or the statement that reads it, could give another result under the collation `of_session`.
    pub(super) fn check_collation(&self, of_session: &str) -> Result<(), String> {
        if self.collation == of_session {
            return Ok(());
        }

        let is_case_sensitive = ["binary", "_bin", "_cs"].iter().any(|it| of_session.ends_with(it));
        let mut strings =
            (0..self.tokens.len()).filter(|at| self.tokens.kind(*at) == TokenKind::String);
        if is_case_sensitive && strings.next().is_some() {
            return Err("it has a literal, and this session's collation_connection is case-sensitive, unlike the view's".to_owned());
        }

        let compares_results = self.may_compare_results();
        if strings.any(|at| self.may_depend_on_collation(at, compares_results))
            || self.may_compare_label_with_special_string()
        {
            return Err(format!(
                "it compares literals, which needs SET collation_connection = {}",
                self.collation
            ));
        }
        Ok(())
    }

    /// Returns true if the view or the statement may compare the view's computed columns, and not only return them.
    fn may_compare_results(&self) -> bool {
        let Self { tokens: view, statement, .. } = *self;
        let has_keyword = |query: &Tokens, keywords: &[&str]| {
            (0..query.len()).any(|at| keywords.contains(&query.keyword(at)))
        };
        let compares_rows = |query: &Tokens| {
            has_keyword(query, &["distinct", "distinctrow", "except", "intersect", "union"])
        };
        compares_rows(view)
            || has_keyword(view, &["by", "max", "min"])
            || compares_rows(statement)
            || self.uses_computed_column()
    }

    /// Returns true if the statement may compare a string that the view returns with one of its own that is not plain.
    fn may_compare_label_with_special_string(&self) -> bool {
        let Self { tokens: view, statement, .. } = *self;
        let is_special =
            |at| statement.kind(at) == TokenKind::String && !is_plain(&statement.text(at..at + 1));
        let is_label = |at| self.has_connection_collation(at) && self.is_result(at);

        (0..statement.len()).any(is_special)
            && (0..view.len()).any(is_label)
            && self.uses_computed_column()
    }

    /// Returns true if the statement does more with one of the view's computed columns than return it.
    fn uses_computed_column(&self) -> bool {
        let Self { tokens: view, statement, .. } = *self;
        let computed = (0..view.len())
            .filter(|at| view.keyword(*at) == "as" && view.kind(before(*at)) != TokenKind::Name);
        let columns: Vec<&str> = computed.filter_map(|at| view.identifier(at + 1)).collect();
        let select_list_end =
            (0..statement.len()).find(|at| statement.keyword(*at) == "from").unwrap_or(0);
        let first_by =
            (0..statement.len()).find(|at| statement.keyword(*at) == "by").unwrap_or(usize::MAX);

        (0..statement.len()).any(|at| {
            let is_position = at > first_by
                && statement.kind(at) == TokenKind::Number
                && (statement.keyword(before(at)) == "by" || statement.is_symbol(before(at), b','));
            let is_column = statement
                .identifier(at)
                .is_some_and(|name| columns.iter().any(|it| it.eq_ignore_ascii_case(name)));
            let is_returned = at + 1 == select_list_end
                || (at < select_list_end && statement.is_symbol(at + 1, b','));
            is_position || (is_column && !is_returned)
        })
    }

    /// Returns true if two collations that ignore case could disagree on a use of the string at `at`.
    fn may_depend_on_collation(&self, at: usize, compares_results: bool) -> bool {
        if !self.has_connection_collation(at) {
            return false;
        }
        if let Some(other) = self.left_operand(at)
            && self.has_connection_collation(other)
        {
            return true;
        }

        !is_plain(&self.tokens.text(at..at + 1))
            && (compares_results || !self.is_result(at))
            && !self.meets_column(at)
    }

    /// Returns true if the view returns the string at `at`.
    fn is_result(&self, at: usize) -> bool {
        self.tokens.keyword(at + 1) == "as"
            || matches!(self.tokens.keyword(before(at)), "then" | "else" | "separator")
    }

    /// Returns true for a string without a character set of its own, such as `_binary`.
    fn has_connection_collation(&self, at: usize) -> bool {
        self.tokens.kind(at) == TokenKind::String
            && !self.tokens.keyword(before(at)).starts_with('_')
    }

    /// Returns the last token of the value with which the one at `at` is compared, if a comparison operator precedes `at`.
    fn left_operand(&self, at: usize) -> Option<usize> {
        let is_operator = |at: usize| {
            matches!(self.tokens.kind(at), TokenKind::Symbol(b'=' | b'<' | b'>' | b'!'))
                || matches!(self.tokens.keyword(at), "between" | "in" | "like" | "not" | "regexp")
        };
        let operand = (0..at).rev().find(|at| !is_operator(*at))?;
        (operand + 1 < at).then_some(operand)
    }

    /// Returns true if the string at `at` is compared with a column, or is an argument beside one.
    fn meets_column(&self, at: usize) -> bool {
        if let Some(operand) = self.left_operand(at) {
            return self.is_from_column(operand);
        }

        let is_list_item = matches!(self.tokens.kind(before(at)), TokenKind::Symbol(b'(' | b','))
            && matches!(self.tokens.kind(at + 1), TokenKind::Symbol(b')' | b','));
        match self.enclosing_group(at) {
            Some(list) if is_list_item => match self.left_operand(list.start) {
                Some(operand) => self.is_from_column(operand),
                None => self.has_column(list),
            },
            Some(_) | None => false,
        }
    }

    /// Returns true if the value that ends at `last` is a column, or a call that has one.
    fn is_from_column(&self, last: usize) -> bool {
        if self.tokens.is_symbol(last, b')') {
            return self.enclosing_group(last).is_some_and(|group| self.has_column(group));
        }
        self.has_column(last..last + 1)
    }

    /// The server quotes every name in a definition.
    fn has_column(&self, mut range: Range<usize>) -> bool {
        range.any(|at| self.tokens.kind(at) == TokenKind::Name)
    }

    /// Returns the innermost parentheses that include the token at `at`.
    fn enclosing_group(&self, at: usize) -> Option<Range<usize>> {
        let open = (0..at).rev().find(|open| self.tokens.skip_group(*open) > at)?;
        Some(open..self.tokens.skip_group(open))
    }
}

/// Returns true if collations that ignore case agree on this quoted string. They differ in accents, in ignored characters
/// and in trailing spaces.
fn is_plain(text: &str) -> bool {
    !text.ends_with(" '")
        && !text.ends_with(" \"")
        && text.bytes().all(|byte| byte == b' ' || (byte.is_ascii_graphic() && byte != b'\\'))
}
