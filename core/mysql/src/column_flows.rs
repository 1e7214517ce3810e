//! Finds out which columns a simple statement returns or stores, and which only select its rows.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::analyzer::StatementAnalyzer;
use crate::column_uses::{columns_named, is_wildcard, possible_column};
use crate::syntax::lexer::{TokenKind, Tokens};
use crate::syntax::scan::ChangeVerb;
use crate::syntax::words::starts_select_list;

/// The words with which values can reach a result or a table by another way than the first list of the statement, or with
/// which the server may not report the origin of a result column.
const UNTRACED_WORDS: [&str; 12] = [
    "select",
    "table",
    "with",
    "union",
    "except",
    "intersect",
    "into",
    "returning",
    "json_table",
    "over",
    "rollup",
    "procedure",
];

/// The uses of columns in a statement that has one query block and no view. Columns are listed by name alone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ColumnFlows {
    /// The columns that are an item of the select list.
    pub selected: BTreeSet<String>,
    /// The columns in an expression of the select list, or in an assigned value.
    pub computed: BTreeSet<String>,
}

impl StatementAnalyzer<'_> {
    /// Returns the columns whose values the statement returns or stores, or `None` unless it is a
    /// simple `SELECT`, `UPDATE` or `DELETE`.
    pub(crate) fn trace_columns(&self) -> Option<ColumnFlows> {
        let tokens = self.tokens;

        // Tracing is reliable only if the analysis understood the whole statement (nothing is
        // opaque), and no value can pass through a view, a variable or a subquery. The search for
        // `UNTRACED_WORDS` starts at the second token, to skip the statement's own verb.
        let is_simple = self.indirect.is_empty()
            && self.facts.opaque.is_empty()
            && !self.session.uses_variables
            && !self.session.reads_session_values
            && !(1..tokens.len()).any(|at| UNTRACED_WORDS.contains(&tokens.keyword(at)));
        if !is_simple {
            return None;
        }

        match (tokens.keyword(0), self.scan.change.as_ref()) {
            ("select", None) => self.trace_select_list(),
            ("update", Some(change)) if change.verb == ChangeVerb::Update => {
                self.trace_assigned_values(&change.assigned)
            }
            // A DELETE neither returns nor stores any value.
            ("delete", Some(change)) if change.verb == ChangeVerb::Delete => {
                Some(ColumnFlows::default())
            }
            _ => None,
        }
    }

    /// Traces the columns in the select list. Returns `None` if the query has no `FROM`.
    fn trace_select_list(&self) -> Option<ColumnFlows> {
        let tokens = self.tokens;
        let list_start = (0..tokens.len()).find(|at| !starts_select_list(tokens.keyword(*at)))?;
        let list_end = tokens.find_keyword(0..tokens.len(), &["from"]);
        if list_end == tokens.len() {
            return None;
        }

        let mut flows = ColumnFlows::default();
        for item in tokens.split_at_commas(list_start..list_end) {
            let columns = match select_item_form(tokens, item.clone()) {
                SelectItemForm::Column => &mut flows.selected,
                SelectItemForm::Count => continue,
                SelectItemForm::Expression => &mut flows.computed,
            };
            for at in item {
                columns.extend(self.columns_named_at(at));
            }
        }
        Some(flows)
    }

    /// Traces the columns in the values of `SET`. `targets` has the positions of the columns that
    /// receive those values.
    fn trace_assigned_values(&self, targets: &[usize]) -> Option<ColumnFlows> {
        let tokens = self.tokens;
        let values_start = tokens.find_keyword(0..tokens.len(), &["set"]);
        let values_end = tokens.find_keyword(0..tokens.len(), &["where"]);
        if values_start == tokens.len() {
            return None;
        }

        let mut flows = ColumnFlows::default();
        for at in values_start..values_end {
            if !targets.contains(&at) {
                flows.computed.extend(self.columns_named_at(at));
            }
        }
        Some(flows)
    }

    /// Returns the columns that the token at `at` can stand for.
    fn columns_named_at(&self, at: usize) -> Vec<String> {
        let is_owner = self.owners_of(at);
        let tables = self.tables.iter().filter(|it| is_owner(it)).map(|it| it.table);
        match possible_column(self.tokens, at) {
            Some(name) => tables.flat_map(|it| columns_named(it, name)).cloned().collect(),
            None if is_wildcard(self.tokens, at) => {
                tables.flat_map(|it| it.column_names()).collect()
            }
            None => Vec::new(),
        }
    }
}

/// The form of an item of a select list. The first two can have an alias with `AS`.
enum SelectItemForm {
    /// A column's name, or `*`.
    Column,
    /// A count, which says no more about its argument than a WHERE clause would.
    Count,
    Expression,
}

fn select_item_form(tokens: &Tokens, item: Range<usize>) -> SelectItemForm {
    let ends_at = |end| item.end == end || (item.end == end + 2 && tokens.keyword(end) == "as");
    let is_count = tokens.keyword(item.start) == "count" && tokens.is_symbol(item.start + 1, b'(');
    if is_count && ends_at(tokens.skip_group(item.start + 1)) {
        return SelectItemForm::Count;
    }

    let at = tokens.skip_qualifiers(item.start);
    let is_name =
        matches!(tokens.kind(at), TokenKind::Word | TokenKind::Name | TokenKind::Symbol(b'*'));
    if is_name && ends_at(at + 1) { SelectItemForm::Column } else { SelectItemForm::Expression }
}
