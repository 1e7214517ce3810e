//! Determines how many existing rows the `WHERE` clause of a change can select.

use std::collections::BTreeMap;
use std::ops::Range;

use writ_model::facts::WriteExtent;

use crate::analyzer::UsedTable;
use crate::catalog::{TableColumn, TypeFamily};
use crate::syntax::lexer::{TokenKind, Tokens};

/// The most rows that a condition on a key can list and still be bounded.
const BOUNDED_ROWS_MAX: usize = 100;

/// Returns true if `XOR`, `||`, `&&` or `:=` starts at `at`. A condition with such an operator
/// cannot be split at `AND` and `OR` alone.
fn has_unusual_precedence(tokens: &Tokens, at: usize) -> bool {
    let is_doubled = |symbol| tokens.is_symbol(at, symbol) && tokens.is_symbol(at + 1, symbol);
    tokens.keyword(at) == "xor"
        || is_doubled(b'|')
        || is_doubled(b'&')
        || tokens.is_symbol(at, b':')
}

/// Reads the condition of a change. `tables` are the tables that the change itself lists.
pub(crate) struct ConditionReader<'a> {
    pub(crate) tokens: &'a Tokens,
    pub(crate) tables: Vec<&'a UsedTable<'a>>,
}

impl ConditionReader<'_> {
    /// Returns the extent of a change with this condition, and the most rows that it selects if it is bounded.
    pub(crate) fn extent(
        &self,
        condition: Range<usize>,
        is_single_table: bool,
    ) -> (WriteExtent, usize) {
        match self
            .rows_selected_by_key(condition.clone())
            .filter(|rows| is_single_table && *rows <= BOUNDED_ROWS_MAX)
        {
            Some(rows) => (WriteExtent::Bounded, rows),
            None if self.can_exclude_rows(condition) => (WriteExtent::Filtered, usize::MAX),
            None => (WriteExtent::Everything, usize::MAX),
        }
    }

    fn without_parentheses(&self, mut range: Range<usize>) -> Range<usize> {
        let tokens = self.tokens;
        while tokens.is_symbol(range.start, b'(')
            && tokens.skip_group(range.start) == range.end
            && tokens.keyword(range.start + 1) != "select"
        {
            range = range.start + 1..range.end - 1;
        }
        range
    }

    /// Splits a condition at `OR` into its alternatives, and each of those at `AND` into its terms.
    /// For `a AND b OR c`, the result has the token ranges of `[[a, b], [c]]`.
    ///
    /// Returns `None` if the precedence of an operator makes the split uncertain.
    fn split(&self, range: Range<usize>) -> Option<Vec<Vec<Range<usize>>>> {
        let tokens = self.tokens;
        let mut alternatives = Vec::new();
        let mut terms = Vec::new();
        let mut term_start = range.start;
        let mut is_in_between = false;
        // After the start of an expression whose end is not known, an AND or an OR may belong to
        // that expression. The rest of the condition then stays in the current term.
        let mut is_end_unknown = false;

        for at in tokens.top_level(range.clone()) {
            if has_unusual_precedence(tokens, at) {
                return None;
            }

            match tokens.keyword(at) {
                // A column can be named `end`, so the end of a CASE is not known.
                "case" => is_end_unknown = true,
                // The operand of INTERVAL can be any expression, so its end is not known either.
                "interval" if !self.is_plain_interval(at) => is_end_unknown = true,
                // This OR may be outside that expression, and would then start an alternative.
                "or" if is_end_unknown => return None,
                _ if is_end_unknown => {}

                // The AND of a BETWEEN does not end a term.
                "between" => is_in_between = true,
                "and" if is_in_between => is_in_between = false,

                "and" => {
                    terms.push(term_start..at);
                    term_start = at + 1;
                }
                "or" => {
                    terms.push(term_start..at);
                    term_start = at + 1;
                    alternatives.push(std::mem::take(&mut terms));
                }
                _ => {}
            }
        }

        terms.push(term_start..range.end);
        alternatives.push(terms);
        Some(alternatives)
    }

    /// Returns true if the `INTERVAL` at `at` has one value or one parenthesis, and then its unit.
    fn is_plain_interval(&self, at: usize) -> bool {
        const UNITS: [&str; 9] =
            ["microsecond", "second", "minute", "hour", "day", "week", "month", "quarter", "year"];
        let tokens = self.tokens;
        let operand = at + 1 + usize::from(tokens.is_symbol(at + 1, b'-'));
        let is_value = matches!(
            tokens.kind(operand),
            TokenKind::Number | TokenKind::String | TokenKind::Symbol(b'?' | b'(')
        );

        is_value && UNITS.contains(&tokens.keyword(tokens.skip_group(operand)))
    }

    /// Reads a column of the change's own tables at `at`. Returns it with the position after it.
    fn column_at(&self, mut at: usize) -> Option<(&TableColumn, usize)> {
        while self.tokens.is_symbol(at + 1, b'.') {
            at += 2;
        }
        if self.tokens.is_symbol(at + 1, b'(') {
            return None;
        }
        let name = self.tokens.identifier(at)?;
        // An unquoted TRUE or NULL is never a column.
        if crate::syntax::words::is_reserved(self.tokens.keyword(at)) {
            return None;
        }
        Some((self.tables.iter().find_map(|it| it.table.column(name))?, at + 1))
    }

    /// Returns true if equality with the token at `at` selects one value. A text compared with a number is converted to
    /// a number, so `name = 0` selects nearly every row. A parameter can have either type.
    fn is_single_value(&self, column: &TableColumn, at: usize) -> bool {
        match self.tokens.kind(at) {
            TokenKind::String => true,
            TokenKind::Number | TokenKind::Symbol(b'?') => column.family == TypeFamily::Number,
            _ => false,
        }
    }

    /// Finds the columns that the condition in `range` limits to a fixed list of values, and
    /// records the number of those values in `value_counts`. For `a = 1 AND b IN (2, 3)`, it
    /// records 1 for `a` and 2 for `b`.
    ///
    /// `None` only means that the condition has another form, and so fixes no column.
    fn collect_fixed_columns<'s>(
        &'s self,
        range: Range<usize>,
        value_counts: &mut BTreeMap<&'s str, usize>,
    ) -> Option<()> {
        let tokens = self.tokens;
        let condition = self.without_parentheses(range);
        let alternatives = self.split(condition.clone())?;

        // With OR, a row can match through another alternative, so no column is fixed.
        let [terms] = alternatives.as_slice() else { return None };

        // With AND, each term can fix a column. A term of another form is ignored.
        if terms.len() > 1 {
            for term in terms {
                self.collect_fixed_columns(term.clone(), value_counts);
            }
            return Some(());
        }

        // A single term must be `column = value` or `column IN (values)`.
        let (column, operator_at) = self.column_at(condition.start)?;
        let operand = operator_at + 1..condition.end;
        let is_in_list =
            tokens.keyword(operator_at) == "in" && tokens.skip_group(operand.start) == operand.end;
        let values = if is_in_list {
            let inside_parentheses = operand.start + 1..operand.end - 1;
            tokens.split_at_commas(inside_parentheses)
        } else if tokens.is_symbol(operator_at, b'=') {
            vec![operand]
        } else {
            return None;
        };

        // Each value must be one token, of a type that matches only one value of the column. For
        // example, `name = 0` converts the text to a number, and matches nearly every row.
        let is_fixed = values
            .iter()
            .all(|value| value.len() == 1 && self.is_single_value(column, value.start));
        if is_fixed {
            value_counts.insert(&column.name, values.len());
        }
        Some(())
    }

    fn rows_selected_by_key(&self, range: Range<usize>) -> Option<usize> {
        let mut counts = BTreeMap::new();
        self.collect_fixed_columns(range, &mut counts)?;
        let keys =
            self.tables.first()?.table.indexes.iter().filter(|it| it.is_unique && !it.is_partial);
        keys.filter_map(|key| {
            key.columns
                .iter()
                .try_fold(1_usize, |rows, it| Some(rows.saturating_mul(*counts.get(it.as_str())?)))
        })
        .min()
    }

    fn can_exclude_rows(&self, range: Range<usize>) -> bool {
        let range = self.without_parentheses(range);
        match self.split(range.clone()).as_deref() {
            None => false,
            Some([terms]) if terms.len() == 1 => self.is_selective_term(range),
            Some(alternatives) => alternatives
                .iter()
                .all(|terms| terms.iter().any(|it| self.can_exclude_rows(it.clone()))),
        }
    }

    /// Returns true if a term depends on a column, and is not one of the usual ways to write "every row".
    fn is_selective_term(&self, term: Range<usize>) -> bool {
        let tokens = self.tokens;
        let Some((column, next)) = self.column_at(term.start) else {
            return term.into_iter().any(|at| self.column_at(at).is_some());
        };
        let operand = (next..term.end)
            .find(|at| !matches!(tokens.kind(*at), TokenKind::Symbol(b'=' | b'<' | b'>')))
            .unwrap_or(term.end);
        let is_same_column =
            tokens.text(term.start..next).eq_ignore_ascii_case(&tokens.text(operand..term.end));
        let is_converted =
            column.family == TypeFamily::Text && tokens.kind(operand) == TokenKind::Number;
        let is_never_null =
            !column.is_nullable && tokens.has_keywords(next, &["is", "not", "null"]);
        let matches_all = tokens.keyword(next) == "like"
            && tokens.text(next + 1..term.end).trim_matches(['\'', '"', '%']).is_empty();
        !(is_same_column || is_converted || is_never_null || matches_all)
    }
}
