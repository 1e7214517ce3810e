//! Keeps a rewrite from changing the names of result columns.

use std::ops::Range;

use super::{Edit, StatementMasker};
use crate::analyzer::StatementAnalyzer;
use crate::quote_name;
use crate::syntax::lexer::TokenKind;
use crate::syntax::scan::Clause;
use crate::syntax::words::starts_select_list;

/// The longest name of a result column, in bytes.
const ALIAS_BYTES_MAX: usize = 255;

impl StatementMasker<'_, '_> {
    /// Returns the tokens of the select list after the `SELECT` at `at`.
    pub(super) fn select_list_after(&self, at: usize) -> Range<usize> {
        let StatementAnalyzer { tokens, scan, .. } = self.analyzer;
        let query = scan.place(at).query;
        let is_in_list = |at: usize| {
            let place = scan.place(at);
            place.clause == Clause::SelectList && place.query == query
        };

        let start = (at + 1..).find(|at| !starts_select_list(tokens.keyword(*at))).unwrap_or(at);
        let end = tokens.top_level(start..tokens.len()).find(|at| !is_in_list(*at));
        start..end.unwrap_or(tokens.len())
    }

    /// Gives each result column whose name the edits would change its original name as an alias.
    pub(super) fn keep_result_names(&mut self) {
        let tokens = self.analyzer.tokens;
        if self.edits.is_empty() || tokens.keyword(0) != "select" {
            return;
        }

        for item in tokens.split_at_commas(self.select_list_after(0)) {
            let name = self.name_of_edited_item(item.clone());
            if let Some(name) = name.or_else(|| self.spelling_of_column(item.clone())) {
                let end = tokens.span(item).end;
                let sql = format!(" AS {} ", quote_name(&name));
                self.edits.push(Edit { range: end..end, sql });
            }
        }
    }

    /// Returns the name of an edited expression without an alias. The server names such a column after its SQL.
    fn name_of_edited_item(&self, item: Range<usize>) -> Option<String> {
        let tokens = self.analyzer.tokens;

        // An alias never ends with a parenthesis and is never a number.
        let last_token = tokens.kind(item.end - 1);
        let has_no_alias = matches!(last_token, TokenKind::Symbol(b')') | TokenKind::Number);
        let span = tokens.span(item.clone());
        if !has_no_alias || !self.edits.iter().any(|edit| span.contains(&edit.range.start)) {
            return None;
        }

        let to_ascii = |c: char| if c.is_ascii() && c != '\0' { c } else { '?' };
        let name: String = tokens.text(item).chars().map(to_ascii).take(ALIAS_BYTES_MAX).collect();
        Some(name.trim_end().to_owned())
    }

    /// Returns the name in `item` if that is only a column, spelled in another case than in its table.
    ///
    /// The server reports a table's column as the query spells it, and a derived table's as that table does.
    fn spelling_of_column(&self, item: Range<usize>) -> Option<String> {
        let StatementAnalyzer { tokens, tables, .. } = self.analyzer;
        let at = tokens.skip_qualifiers(item.start);
        if item.end != at + 1 {
            return None;
        }

        let name = tokens.exact_identifier(at)?;
        let masked_tables = tables.iter().filter(|used| self.masks_of(used.table).is_some());
        let mut columns = masked_tables.filter_map(|used| used.table.column(&name));
        (name.is_ascii() && columns.any(|column| column.name != name)).then_some(name)
    }
}
