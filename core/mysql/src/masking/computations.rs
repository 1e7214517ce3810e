//! Finds computations on constant masks, whose results would be plausible wrong answers (E10).
//!
//! A column may stand by itself in a select list and then also in `ORDER BY`, but a number or a date not with `LIMIT`.
//! If it is NOT NULL, it may be
//! tested for NULL and counted. Where rows are compared, as by `DISTINCT` and `GROUP BY`, it may stand beside its table's primary key.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::{ColumnRef, StatementKind};

use super::{StatementMasker, expressions};
use crate::analyzer::{StatementAnalyzer, UsedTable};
use crate::catalog::TableColumn;
use crate::column_uses::{is_wildcard, qualifier};
use crate::syntax::lexer::{TokenKind, Tokens};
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
    /// It is an item of `ORDER BY`.
    Sorted,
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
    /// The queries whose order chooses their rows.
    limited_queries: BTreeSet<u32>,
    /// The queries with `ORDER BY`.
    sorted_queries: BTreeSet<u32>,
    /// True for `UNION`, `EXCEPT` and `INTERSECT`, which all compare rows except for `UNION ALL`.
    has_set_operator: bool,
    has_comparing_set_operator: bool,
    has_natural_join: bool,
    /// True if the statement can have a derived table or a temporary one, whose columns the catalog does not list.
    has_unlisted_columns: bool,
    /// True if any query has `GROUP BY` or `HAVING`.
    has_grouping: bool,
    /// True for `SELECT … INTO @variable`.
    fills_variable: bool,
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
    /// Finds the clauses that compare rows without naming their columns, such as `DISTINCT`.
    ///
    /// A search for a column's name cannot find such uses, so they are collected once for the whole
    /// statement. `distinct_queries` has the number of each query that compares its selected
    /// values.
    fn of_statement(analyzer: &StatementAnalyzer<'_>) -> Self {
        let StatementAnalyzer { tokens, scan, session, .. } = analyzer;
        let mut comparisons =
            Self { has_unlisted_columns: session.reads_earlier_values, ..Self::default() };
        for at in scan.start..tokens.len() {
            let TokenPlace { clause, query, .. } = scan.place(at);
            let keyword = tokens.keyword(at);
            if clause == Clause::GroupBy || keyword == "having" {
                comparisons.has_grouping = true;
            }

            match (clause, keyword) {
                (Clause::SelectList, "distinct" | "distinctrow" | "unique") => {
                    comparisons.distinct_queries.insert(query);
                }
                // `GROUP BY 1` compares an item of the select list, as DISTINCT does.
                (Clause::GroupBy, _) if tokens.kind(at) == TokenKind::Number => {
                    comparisons.distinct_queries.insert(query);
                }
                // `SELECT DISTINCT *` compares every column. DISTINCT precedes the `*`, so it has
                // already been recorded.
                (Clause::SelectList, _) if is_wildcard(tokens, at) => {
                    let is_distinct = comparisons.distinct_queries.contains(&query);
                    comparisons.has_distinct_wildcard |= is_distinct;
                }
                // UNION ALL is the only set operator that does not compare rows.
                (_, "union") if tokens.keyword(at + 1) == "all" => {
                    comparisons.has_set_operator = true;
                }
                (_, "union" | "except" | "intersect") => {
                    comparisons.has_set_operator = true;
                    comparisons.has_comparing_set_operator = true;
                }
                (_, "limit" | "fetch") => {
                    comparisons.limited_queries.insert(query);
                }
                (_, "order") => {
                    comparisons.sorted_queries.insert(query);
                }
                (_, "into") if tokens.kind(at + 1) == TokenKind::UserVariable => {
                    comparisons.fills_variable = true;
                }
                (_, "natural") => comparisons.has_natural_join = true,
                (_, "json_table") => comparisons.has_unlisted_columns = true,
                (_, "select" | "values" | "table" | "with")
                    if tokens.is_symbol(before(at), b'(') =>
                {
                    comparisons.has_unlisted_columns = true;
                }
                _ => {}
            }
        }
        comparisons
    }
}

impl StatementMasker<'_, '_> {
    /// Returns the masked columns that the statement filters, joins, groups or computes on, if
    /// their mask replaces every value with one constant. The server would compute on that
    /// constant, and give a plausible but wrong answer.
    pub(super) fn computed_columns(&self) -> Vec<ColumnRef> {
        let mut computed = BTreeSet::new();
        let mut search = ComputationSearch {
            comparisons: RowComparisons::of_statement(self.analyzer),
            lists_with_key: BTreeMap::new(),
            token_visits: 0,
        };

        for used in &self.analyzer.tables {
            // A table that the statement changes keeps its real values, so it has no constants.
            if used.is_target {
                continue;
            }
            let Some(masks) = self.masks_of(used.table) else { continue };
            if let Some(view) = self.replacement_of(used.table) {
                computed.extend(view.computed_on.iter().cloned());

                // The first rows of a view that sorts by a mask are any rows, and only a mask in the result shows that.
                let query = used.reference.query;
                let RowComparisons { limited_queries, sorted_queries, .. } = &search.comparisons;
                let takes_first_rows =
                    limited_queries.contains(&query) && !sorted_queries.contains(&query);
                let shows_mask = used.columns.iter().any(|column| masks.contains_key(column));
                if takes_first_rows && (self.is_view_definition || !shows_mask) {
                    computed.extend(view.sorted_by.clone());
                }
            }

            // This cache says which lists of the statement contain the current table's primary key,
            // so it must be emptied for each table.
            search.lists_with_key.clear();

            for column in &used.table.columns {
                let Some(mask) = masks.get(&column.name) else { continue };
                let is_read = used.columns.contains(&column.name);
                if !is_read || !(self.is_view_definition || expressions::is_constant(column, mask))
                {
                    continue;
                }

                let keeps_null = expressions::keeps_null(column, mask);
                if self.is_computed_on(used, column, keeps_null, &mut search) {
                    computed.insert(self.source_of(used.table, &column.name));
                }
            }
        }
        computed.into_iter().collect()
    }

    /// Returns true if the statement may filter, join, group or compute on `column` of the table
    /// reference `used`, instead of only returning it. To be safe, a search that exceeds its limits
    /// also returns true.
    ///
    /// `keeps_null` is true if the column's mask is NULL exactly when its real value is.
    fn is_computed_on(
        &self,
        used: &UsedTable<'_>,
        column: &TableColumn,
        keeps_null: bool,
        search: &mut ComputationSearch,
    ) -> bool {
        let StatementAnalyzer { tokens, tables, .. } = self.analyzer;

        // A natural join compares the columns that have the same name in two tables.
        if search.comparisons.has_natural_join {
            let owners = tables.iter().filter(|other| other.table.column(&column.name).is_some());
            if owners.count() > 1 || search.comparisons.has_unlisted_columns {
                return true;
            }
        }

        // A subquery can give the column an alias, on which an outer query then computes.
        // `finds_computation` adds such aliases to `names`, so it is repeated until it adds none.
        let mut names = BTreeSet::from([column.name.to_ascii_lowercase()]);
        for _ in 0..ALIAS_DEPTH_MAX {
            if !search.may_visit(tokens.len()) {
                return true;
            }

            let previous_name_count = names.len();
            if self.finds_computation(used, column, &mut names, keeps_null, search) {
                return true;
            }

            // Without a new alias, every use of the column has been examined.
            if names.len() == previous_name_count {
                return false;
            }
        }

        // The aliases are nested too deeply to follow.
        true
    }

    /// Makes one pass over the statement, and returns true if the answer depends on the real value
    /// of a masked column of `used`.
    ///
    /// `names` has the column's name and its known aliases, and the pass adds those that it finds.
    /// `keeps_null` is true if the mask is NULL exactly when the real value is.
    fn finds_computation(
        &self,
        used: &UsedTable<'_>,
        column: &TableColumn,
        names: &mut BTreeSet<String>,
        keeps_null: bool,
        search: &mut ComputationSearch,
    ) -> bool {
        let mut is_selected = false;
        let mut orders_result = false;
        for at in self.analyzer.scan.start..self.analyzer.tokens.len() {
            let Some(column_use) = self.column_use_at(at, used, names) else { continue };
            let is_computed = match column_use {
                ColumnPosition::Sorted => {
                    let TokenPlace { query, output, .. } = self.analyzer.scan.place(at);
                    let is_limited = search.comparisons.limited_queries.contains(&query);
                    orders_result |= is_limited || output == QueryOutput::Statement;
                    is_limited
                        && (self.is_view_definition || expressions::has_plausible_constant(column))
                }
                ColumnPosition::Selected(alias) => {
                    is_selected = true;
                    names.extend(alias);
                    self.is_selection_computed_on(at, used, search)
                }
                // If GROUP BY also has the primary key, this column does not affect the groups.
                ColumnPosition::Grouped => !self.lists_primary_key(at, used, search),
                // A test for NULL gives the right answer only if the mask preserves NULL.
                ColumnPosition::NullTest => !keeps_null,
                ColumnPosition::Harmless => false,
                ColumnPosition::Computed => true,
            };
            if is_computed {
                return true;
            }
        }

        // The top three by a constant are any three rows, and only the mask in the result shows that.
        orders_result && !is_selected
    }

    /// Returns how the token at `at` uses the column of `used` that has these names, or `None` if
    /// the token does not refer to that column.
    fn column_use_at(
        &self,
        at: usize,
        used: &UsedTable<'_>,
        names: &BTreeSet<String>,
    ) -> Option<ColumnPosition> {
        let analyzer = self.analyzer;
        let has_name = analyzer.column_token(at).is_some_and(|name| names.contains(name));
        if has_name && analyzer.owners_of(at)(used) {
            Some(self.position_of_column(at))
        } else if self.selects_all_columns(at, used) {
            Some(selected_position(analyzer.scan.place(at), None))
        } else {
            None
        }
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

    /// Examines a masked column of `used` that is a whole item of a select list, at token `at`.
    ///
    /// Only returning the mask is harmless. Returns true if the statement may also compare or store
    /// it, because the mask is a constant and the result would be wrong.
    fn is_selection_computed_on(
        &self,
        at: usize,
        used: &UsedTable<'_>,
        search: &mut ComputationSearch,
    ) -> bool {
        let StatementAnalyzer { tokens, scan, facts, .. } = self.analyzer;
        let place = scan.place(at);
        let comparisons = &search.comparisons;

        // In `SELECT (SELECT column ...)`, the value becomes an item of the outer result. Any
        // DISTINCT or grouping in the statement may then compare it.
        let compares_items = comparisons.has_grouping || !comparisons.distinct_queries.is_empty();
        if place.output == QueryOutput::ResultItem && compares_items {
            return true;
        }

        // The caller follows a value into an outer query by its name. A column list or a set
        // operator can rename the value, and a natural join uses it without naming it. The value
        // cannot be followed then, so assume the worst.
        let feeds_outer_query = place.output == QueryOutput::OuterQuery;
        let may_lose_name =
            scan.renames_columns || comparisons.has_set_operator || comparisons.has_natural_join;
        if feeds_outer_query && may_lose_name {
            return true;
        }

        // A write would store the mask as data, and MySQL's protocol cannot warn the client of
        // that. A copy in a temporary table or a variable would not be followed.
        let is_temporary = (0..scan.start).any(|at| tokens.keyword(at) == "temporary");
        let is_stored = scan.change.is_some()
            || facts.kinds.contains(&StatementKind::Create) && is_temporary
            || facts.kinds.contains(&StatementKind::Set)
            || facts.kinds.contains(&StatementKind::Call)
            || comparisons.fills_variable;
        if is_stored {
            return true;
        }

        // DISTINCT and most set operators compare whole rows, and would merge rows that differ only
        // in the masked value. That cannot happen if the primary key is selected too.
        let compares_rows = comparisons.distinct_queries.contains(&place.query)
            || comparisons.has_comparing_set_operator
            || (feeds_outer_query && comparisons.has_distinct_wildcard);
        compares_rows && !self.lists_primary_key(at, used, search)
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

    /// Returns true if the select list or the `GROUP BY` list around `in_list` has every column of
    /// the table's primary key, and none of those is masked.
    fn find_primary_key_in_list(&self, in_list: usize, used: &UsedTable<'_>) -> bool {
        let analyzer = self.analyzer;
        let Some(primary_key) = used.table.primary_key() else { return false };

        // The list consists of the tokens in the same clause of the same query.
        let list_place = analyzer.scan.place(in_list);
        let is_in_list = |at: &usize| {
            let place = analyzer.scan.place(*at);
            place.clause == list_place.clause && place.query == list_place.query
        };

        for column in &primary_key.columns {
            // A masked key does not tell the rows apart.
            let is_masked =
                self.masks_of(used.table).is_some_and(|masks| masks.contains_key(column));
            if is_masked {
                return false;
            }

            let mut list = (0..analyzer.tokens.len()).filter(is_in_list);
            let is_listed = list.any(|at| {
                self.lists_column(at, column, used) || self.selects_all_columns(at, used)
            });
            if !is_listed {
                return false;
            }
        }
        true
    }

    /// Returns true if the token at `at` is `column` of `used`, as a whole item of a select list or
    /// of `GROUP BY`.
    fn lists_column(&self, at: usize, column: &str, used: &UsedTable<'_>) -> bool {
        let analyzer = self.analyzer;
        analyzer.column_token(at).is_some_and(|name| name.eq_ignore_ascii_case(column))
            && analyzer.owners_of(at)(used)
            && matches!(
                self.position_of_column(at),
                ColumnPosition::Selected(_) | ColumnPosition::Grouped
            )
    }

    /// Returns true if the column at `at` is only counted or tested for NULL.
    pub(super) fn is_null_test(&self, at: usize) -> bool {
        matches!(self.position_of_column(at), ColumnPosition::NullTest)
    }

    /// Determines from the neighboring tokens how the statement uses the column named at `at`:
    /// whether it only returns it, groups by it, tests it for NULL, or computes on its value.
    fn position_of_column(&self, at: usize) -> ColumnPosition {
        let tokens = self.analyzer.tokens;
        let place = self.analyzer.scan.place(at);
        let previous = before_qualified_name(tokens, at);
        let next = at + 1;

        // In `SELECT x name`, the token defines an alias and does not read the column `name`.
        if self.is_alias_without_as(previous, at) {
            return ColumnPosition::Harmless;
        }
        if depends_only_on_nullness(tokens, previous, next) {
            return ColumnPosition::NullTest;
        }

        // Every other use is a computation, unless the column is a whole item of a list.
        if !starts_list_item(tokens, previous) {
            return ColumnPosition::Computed;
        }
        let after_direction = tokens.skip_keywords(next, &["asc", "desc"]);
        match place.clause {
            Clause::OrderBy if self.ends_list_item(after_direction) => ColumnPosition::Sorted,
            Clause::GroupBy if self.ends_list_item(next) => ColumnPosition::Grouped,
            Clause::SelectList => match self.alias_at(next) {
                Some(alias) => selected_position(place, Some(alias)),
                None if self.ends_list_item(next) => selected_position(place, None),
                None => ColumnPosition::Computed,
            },
            _ => ColumnPosition::Computed,
        }
    }

    /// Returns true if the item of a list ends before the token at `at`.
    fn ends_list_item(&self, at: usize) -> bool {
        matches!(self.analyzer.tokens.kind(at), TokenKind::Symbol(b',' | b')') | TokenKind::End)
            || self.analyzer.scan.place(at).clause == Clause::TableName
    }

    /// Returns true if the name at `at` is an alias that directly follows its value at `previous`.
    fn is_alias_without_as(&self, previous: usize, at: usize) -> bool {
        let analyzer = self.analyzer;
        let follows_value = matches!(
            analyzer.tokens.kind(previous),
            TokenKind::Name | TokenKind::String | TokenKind::Number | TokenKind::Symbol(b')')
        );
        if follows_value {
            return true;
        }

        // An unquoted word can also be a keyword, so it is a value only if it names a column.
        let names_column =
            |name: &str| analyzer.tables.iter().any(|used| used.table.column(name).is_some());
        analyzer.scan.place(at).clause == Clause::SelectList
            && analyzer.column_token(previous).is_some_and(names_column)
            && !starts_list_item(analyzer.tokens, previous)
            && self.ends_list_item(at + 1)
    }

    /// Returns the alias in lowercase, if `[AS] alias` starts at `at` and ends an item of a list.
    fn alias_at(&self, at: usize) -> Option<String> {
        let tokens = self.analyzer.tokens;
        let alias = tokens.skip_phrase(at, &["as"]);
        // An alias can also be a string.
        let is_alias =
            matches!(tokens.kind(alias), TokenKind::Name | TokenKind::Word | TokenKind::String)
                && !is_reserved(tokens.keyword(alias))
                && self.ends_list_item(alias + 1);
        if !is_alias {
            return None;
        }
        let text = tokens.text(alias..alias + 1);
        Some(text.trim_matches(['`', '\'', '"']).to_ascii_lowercase())
    }
}

/// Returns the position before the name that ends at `at`, such as `table.column`.
fn before_qualified_name(tokens: &Tokens, at: usize) -> usize {
    let mut first = at;
    while qualifier(tokens, first).is_some() {
        first -= 2;
    }
    before(first)
}

/// Returns true if an item of a list starts after the token at `previous`.
fn starts_list_item(tokens: &Tokens, previous: usize) -> bool {
    tokens.is_symbol(previous, b',')
        || starts_select_list(tokens.keyword(previous))
        || tokens.keyword(previous) == "by"
}

/// Returns true if the column between `previous` and `next` is only counted or tested for NULL.
fn depends_only_on_nullness(tokens: &Tokens, previous: usize, next: usize) -> bool {
    let is_counted = tokens.is_symbol(previous, b'(')
        && tokens.keyword(before(previous)) == "count"
        && tokens.is_symbol(next, b')');
    let is_null_test = tokens.has_keywords(next, &["is", "null"])
        || tokens.has_keywords(next, &["is", "not", "null"]);
    // In `1 / column IS NULL`, the test applies to the result of the operator.
    let follows_operator =
        matches!(tokens.kind(previous), TokenKind::Symbol(symbol) if !b",()".contains(&symbol));
    is_counted || (is_null_test && !follows_operator)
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
