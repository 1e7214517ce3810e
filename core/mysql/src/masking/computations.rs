//! Finds computations on constant masks, whose results would be plausible wrong answers (E10).
//!
//! A column may stand by itself in a select list and in `ORDER BY`. If it is NOT NULL, it may also be tested for
//! NULL and counted. Where rows are compared, as by `DISTINCT` and `GROUP BY`, it may stand beside its table's primary key.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::ColumnRef;

use super::{StatementMasker, expressions};
use crate::analyzer::{StatementAnalyzer, UsedTable};
use crate::catalog::TableColumn;
use crate::column_uses::{is_wildcard, qualifier};
use crate::syntax::lexer::TokenKind;
use crate::syntax::scan::{Clause, QueryOutput, TokenPlace};
use crate::syntax::tokens::before;
use crate::syntax::words::{is_reserved, starts_select_list};

/// The most renames of a column through derived tables that are followed.
const ALIAS_DEPTH_MAX: usize = 8;

/// The most tokens that the search looks at in one statement. After that, every masked column counts as computed on.
const TOKEN_VISITS_MAX: usize = 2_000_000;

/// The use of a column at one position.
enum ColumnPosition {
    /// It is returned, perhaps under this alias.
    Selected(Option<String>),
    /// It is an item of `GROUP BY`.
    Grouped,
    /// Only whether it is NULL matters.
    NullTest,
    /// It is an alias itself, or its value does not affect the answer.
    Harmless,
    Computed,
}

/// The parts of a statement that compute on selected values without naming them.
#[derive(Default)]
struct RowComparisons {
    /// The queries with `DISTINCT`, or with a position in `GROUP BY`.
    distinct_queries: BTreeSet<u32>,
    /// True if one of those selects `*`.
    has_distinct_wildcard: bool,
    /// True for `UNION`, `EXCEPT` and `INTERSECT`, which all compare rows except for `UNION ALL`.
    has_set_operator: bool,
    has_comparing_set_operator: bool,
    has_natural_join: bool,
    /// True if any query has `GROUP BY` or `HAVING`.
    has_grouping: bool,
}

/// The state of the search for computations in one statement.
struct ComputationSearch {
    comparisons: RowComparisons,
    /// Whether a list has the primary key of the current table, by its query and by whether it is that of `GROUP BY`.
    lists_with_key: BTreeMap<(u32, bool), bool>,
    token_visits: usize,
}

impl ComputationSearch {
    /// Counts a pass over `token_count` tokens. Returns false if the search has taken too long.
    fn may_visit(&mut self, token_count: usize) -> bool {
        self.token_visits = self.token_visits.saturating_add(token_count);
        self.token_visits <= TOKEN_VISITS_MAX
    }
}

impl RowComparisons {
    fn of_statement(StatementAnalyzer { tokens, scan, .. }: &StatementAnalyzer<'_>) -> Self {
        let mut found = Self::default();
        for at in scan.start..tokens.len() {
            let TokenPlace { clause, query, .. } = scan.place(at);
            found.has_grouping |= clause == Clause::GroupBy || tokens.keyword(at) == "having";
            match (clause, tokens.keyword(at)) {
                (Clause::SelectList, "distinct" | "distinctrow" | "unique") => {
                    found.distinct_queries.insert(query);
                }
                (Clause::GroupBy, _) if tokens.kind(at) == TokenKind::Number => {
                    found.distinct_queries.insert(query);
                }
                (Clause::SelectList, _) if is_wildcard(tokens, at) => {
                    found.has_distinct_wildcard |= found.distinct_queries.contains(&query)
                }
                (_, "union") if tokens.keyword(at + 1) == "all" => found.has_set_operator = true,
                (_, "union" | "except" | "intersect") => {
                    found.has_set_operator = true;
                    found.has_comparing_set_operator = true;
                }
                (_, "natural") => found.has_natural_join = true,
                _ => {}
            }
        }
        found
    }
}

impl StatementMasker<'_, '_> {
    pub(super) fn computed_columns(&self) -> Vec<ColumnRef> {
        let mut computed = BTreeSet::new();
        let mut search = ComputationSearch {
            comparisons: RowComparisons::of_statement(self.analyzer),
            lists_with_key: BTreeMap::new(),
            token_visits: 0,
        };

        for used in self.analyzer.tables.iter().filter(|used| !used.is_target) {
            let Some(masks) = self.masks_of(used.table) else { continue };
            search.lists_with_key.clear();

            for column in
                used.table.columns.iter().filter(|column| used.columns.contains(&column.name))
            {
                let Some(mask) = masks.get(&column.name) else { continue };
                if !expressions::is_constant(column, mask) {
                    continue;
                }

                let keeps_null = expressions::keeps_null(column, mask);
                if self.is_computed_on(used, column, keeps_null, &mut search) {
                    let schema = used.table.schema.clone();
                    let relation = used.table.name.clone();
                    computed.insert(ColumnRef { schema, relation, column: column.name.clone() });
                }
            }
        }
        computed.into_iter().collect()
    }

    fn is_computed_on(
        &self,
        used: &UsedTable<'_>,
        column: &TableColumn,
        keeps_null: bool,
        search: &mut ComputationSearch,
    ) -> bool {
        let analyzer @ StatementAnalyzer { tokens, scan, tables, .. } = self.analyzer;
        if search.comparisons.has_natural_join {
            let owners = tables.iter().filter(|other| other.table.column(&column.name).is_some());
            if owners.count() > 1 {
                return true;
            }
        }

        // Each pass can find new aliases of the column, which the next pass follows.
        let mut names = BTreeSet::from([column.name.to_ascii_lowercase()]);
        for _ in 0..ALIAS_DEPTH_MAX {
            if !search.may_visit(tokens.len()) {
                return true;
            }

            let name_count = names.len();
            for at in scan.start..tokens.len() {
                let has_name = analyzer.column_token(at).is_some_and(|name| names.contains(name));
                let position = if has_name && analyzer.owners_of(at)(used) {
                    self.position_of_column(at)
                } else if self.selects_all_columns(at, used) {
                    selected_position(scan.place(at), None)
                } else {
                    continue;
                };

                let is_computed = match position {
                    ColumnPosition::Selected(alias) => {
                        names.extend(alias);
                        self.is_selection_computed_on(at, used, search)
                    }
                    ColumnPosition::Grouped => !self.lists_primary_key(at, used, search),
                    ColumnPosition::NullTest => !keeps_null,
                    ColumnPosition::Harmless => false,
                    ColumnPosition::Computed => true,
                };
                if is_computed {
                    return true;
                }
            }
            if names.len() == name_count {
                return false;
            }
        }
        true
    }

    fn selects_all_columns(&self, at: usize, used: &UsedTable<'_>) -> bool {
        let analyzer = self.analyzer;
        let place = self.analyzer.scan.place(at);
        if used.reference.is_table_statement {
            return at == used.reference.tokens.start;
        }

        is_wildcard(analyzer.tokens, at)
            && place.clause == Clause::SelectList
            && place.query == used.reference.query
            && analyzer.owners_of(at)(used)
    }

    /// Returns true if the statement compares or stores the value that is selected at `at`, or may do so under another name.
    fn is_selection_computed_on(
        &self,
        at: usize,
        used: &UsedTable<'_>,
        search: &mut ComputationSearch,
    ) -> bool {
        let StatementAnalyzer { scan, facts, .. } = self.analyzer;
        let place = self.analyzer.scan.place(at);
        let found = &search.comparisons;

        let compares_items = found.has_grouping || !found.distinct_queries.is_empty();
        if place.output == QueryOutput::ResultItem && compares_items {
            return true;
        }

        let is_inner = place.output == QueryOutput::OuterQuery;
        let is_lost =
            is_inner && (scan.renames_columns || found.has_set_operator || found.has_natural_join);
        // The protocol has no notice that could say that the stored values are masks.
        let is_stored = scan.change.is_some() && !facts.writes.is_empty();
        let is_compared = found.distinct_queries.contains(&place.query)
            || found.has_comparing_set_operator
            || (is_inner && found.has_distinct_wildcard);
        is_lost || is_stored || (is_compared && !self.lists_primary_key(at, used, search))
    }

    /// Returns true if the select list or the `GROUP BY` list around `at` has the table's unmasked primary key.
    fn lists_primary_key(
        &self,
        at: usize,
        used: &UsedTable<'_>,
        search: &mut ComputationSearch,
    ) -> bool {
        let place = self.analyzer.scan.place(at);
        let list = (place.query, place.clause == Clause::GroupBy);
        if let Some(known) = search.lists_with_key.get(&list) {
            return *known;
        }

        let has_key =
            search.may_visit(self.analyzer.tokens.len()) && self.find_primary_key_in_list(at, used);
        search.lists_with_key.insert(list, has_key);
        has_key
    }

    fn find_primary_key_in_list(&self, at: usize, used: &UsedTable<'_>) -> bool {
        let analyzer = self.analyzer;
        let Some(primary_key) = used.table.primary_key() else { return false };

        let list_place = analyzer.scan.place(at);
        let is_in_list = |at: &usize| {
            let place = analyzer.scan.place(*at);
            place.clause == list_place.clause && place.query == list_place.query
        };
        let lists_column = |at: usize, column: &str| {
            analyzer.column_token(at).is_some_and(|name| name.eq_ignore_ascii_case(column))
                && analyzer.owners_of(at)(used)
                && matches!(
                    self.position_of_column(at),
                    ColumnPosition::Selected(_) | ColumnPosition::Grouped
                )
        };

        for column in &primary_key.columns {
            let is_masked =
                self.masks_of(used.table).is_some_and(|masks| masks.contains_key(column));
            if is_masked {
                return false;
            }

            let mut list = (0..analyzer.tokens.len()).filter(is_in_list);
            let is_listed =
                list.any(|at| lists_column(at, column) || self.selects_all_columns(at, used));
            if !is_listed {
                return false;
            }
        }
        true
    }

    fn position_of_column(&self, at: usize) -> ColumnPosition {
        let tokens = self.analyzer.tokens;
        let place = self.analyzer.scan.place(at);
        let mut first = at;
        while qualifier(tokens, first).is_some() {
            first -= 2;
        }
        let previous = before(first);

        let ends_item = |at: usize| {
            matches!(tokens.kind(at), TokenKind::Symbol(b',' | b')') | TokenKind::End)
                || self.analyzer.scan.place(at).clause == Clause::TableName
        };
        let is_counted = tokens.is_symbol(previous, b'(')
            && tokens.keyword(before(previous)) == "count"
            && tokens.is_symbol(at + 1, b')');
        let is_null_test = tokens.has_keywords(at + 1, &["is", "null"])
            || tokens.has_keywords(at + 1, &["is", "not", "null"]);
        let follows_operator =
            matches!(tokens.kind(previous), TokenKind::Symbol(symbol) if !b",()".contains(&symbol));
        let follows_value = matches!(
            tokens.kind(previous),
            TokenKind::Name | TokenKind::String | TokenKind::Number | TokenKind::Symbol(b')')
        );
        let names_column =
            |name: &str| self.analyzer.tables.iter().any(|used| used.table.column(name).is_some());
        let follows_column = place.clause == Clause::SelectList
            && self.analyzer.column_token(previous).is_some_and(names_column);
        let starts_item = tokens.is_symbol(previous, b',')
            || starts_select_list(tokens.keyword(previous))
            || tokens.keyword(previous) == "by";

        let alias = tokens.skip_phrase(at + 1, &["as"]);
        let has_alias =
            matches!(tokens.kind(alias), TokenKind::Name | TokenKind::Word | TokenKind::String)
                && !is_reserved(tokens.keyword(alias))
                && ends_item(alias + 1);

        // Without AS, an alias follows its value directly.
        if follows_value || (follows_column && !starts_item && ends_item(at + 1)) {
            return ColumnPosition::Harmless;
        }
        if is_counted || (is_null_test && !follows_operator) {
            return ColumnPosition::NullTest;
        }

        match place.clause {
            Clause::OrderBy
                if starts_item && ends_item(tokens.skip_keywords(at + 1, &["asc", "desc"])) =>
            {
                ColumnPosition::Harmless
            }
            Clause::SelectList if starts_item && has_alias => {
                // An alias can also be a string.
                let text = tokens.text(alias..alias + 1);
                let name = text.trim_matches(['`', '\'', '"']).to_ascii_lowercase();
                selected_position(place, Some(name))
            }
            Clause::SelectList if starts_item && ends_item(at + 1) => {
                selected_position(place, None)
            }
            Clause::GroupBy if starts_item && ends_item(at + 1) => ColumnPosition::Grouped,
            _ => ColumnPosition::Computed,
        }
    }
}

fn selected_position(place: TokenPlace, alias: Option<String>) -> ColumnPosition {
    match place.output {
        QueryOutput::Statement | QueryOutput::ResultItem | QueryOutput::OuterQuery => {
            ColumnPosition::Selected(alias)
        }
        QueryOutput::Existence => ColumnPosition::Harmless,
        QueryOutput::Operand => ColumnPosition::Computed,
    }
}
