//! Finds the sources of each result column of a query.

use std::ops::Range;

use writ_decision::flows::{Row, TableName};

use super::values::read_item_name;
use super::{FlowTracer, inside, name_list, starts_query};
use crate::syntax::finder::WORDS_AFTER_TABLE;
use crate::syntax::lexer::{Tokens, tokenize};
use crate::syntax::tokens::ObjectName;
use crate::syntax::words::starts_select_list;

const SET_OPERATORS: [&str; 3] = ["union", "except", "intersect"];

/// A table in a list of tables.
pub(super) struct ListedTable {
    pub(super) alias: String,
    /// `None` for a derived table or a CTE.
    pub(super) table: Option<TableName>,
    pub(super) row: Row,
}

/// Returns the position of the clause that ends a select list or a list of tables.
fn find_list_end(tokens: &Tokens, range: Range<usize>) -> usize {
    let ends_list = |at: usize| match tokens.keyword(at) {
        "from" | "into" | "where" | "having" | "limit" | "procedure" | "lock" => true,
        // An index hint can be `FOR GROUP BY` or `FOR ORDER BY`.
        "group" | "order" => tokens.keyword(at + 1) == "by" && tokens.keyword(at - 1) != "for",
        "window" => tokens.keyword(at + 2) == "as",
        "for" => matches!(tokens.keyword(at + 1), "update" | "share"),
        _ => false,
    };

    tokens.top_level(range.clone()).find(|at| ends_list(*at)).unwrap_or(range.end)
}

impl FlowTracer<'_> {
    /// Returns the result of a query, which can have CTEs and set operations.
    pub(super) fn trace_query(&mut self, tokens: &Tokens, range: Range<usize>) -> Row {
        self.queries_left = self.queries_left.saturating_sub(1);
        let outer_cte_count = self.ctes.len();

        let traced = (self.queries_left > 0).then(|| {
            self.descend(|tracer| {
                let body_start = tracer.add_ctes(tokens, range.clone());
                tracer.trace_set_operations(tokens, body_start..range.end)
            })
        });

        self.ctes.truncate(outer_cte_count);
        traced.flatten().unwrap_or_else(|| Row::unknown(self.unknown_sources()))
    }

    /// Adds the CTEs of a WITH at the start of `range`, if there is one. Returns the position after them.
    pub(super) fn add_ctes(&mut self, tokens: &Tokens, range: Range<usize>) -> usize {
        if tokens.keyword(range.start) != "with" {
            return range.start;
        }
        let is_recursive = tokens.keyword(range.start + 1) == "recursive";

        let mut at = range.start + usize::from(is_recursive);
        loop {
            let name = tokens.exact_identifier(at + 1).unwrap_or_default();
            let has_columns = tokens.is_symbol(at + 2, b'(');
            let columns = if has_columns { name_list(tokens, at + 2) } else { Vec::new() };
            let query_at = tokens.find_keyword(at + 2..range.end, &["as"]) + 1;

            self.add_cte(tokens, name, &columns, inside(tokens, query_at), is_recursive);
            at = tokens.skip_group(query_at);
            if !tokens.is_symbol(at, b',') {
                return at.min(range.end);
            }
        }
    }

    fn add_cte(
        &mut self,
        tokens: &Tokens,
        name: String,
        columns: &[String],
        query: Range<usize>,
        is_recursive: bool,
    ) {
        if !is_recursive {
            let row = self.trace_query(tokens, query).renamed(columns);
            return self.ctes.push((name, row));
        }

        // Sources only grow, so the passes come to an end.
        let index = self.ctes.len();
        self.ctes.push((name, Row::default()));
        while self.queries_left > 0 {
            let row = self.trace_query(tokens, query.clone()).renamed(columns);
            let Some((_, known)) = self.ctes.get_mut(index).filter(|(_, known)| *known != row)
            else {
                return;
            };
            *known = row;
        }
    }

    fn trace_set_operations(&mut self, tokens: &Tokens, range: Range<usize>) -> Row {
        let mut end = tokens.find_keyword(range.clone(), &SET_OPERATORS);
        let mut row = self.trace_query_term(tokens, range.start..end);

        while end < range.end {
            let operator = tokens.keyword(end);
            let start = tokens.skip_keywords(end + 1, &["all", "distinct"]);
            end = tokens.find_keyword(start..range.end, &SET_OPERATORS);
            // The right side of EXCEPT is only a filter.
            if operator != "except" {
                row.merge(&self.trace_query_term(tokens, start..end));
            }
        }

        self.trace_into_variables(tokens, range, &row);
        row
    }

    fn trace_query_term(&mut self, tokens: &Tokens, range: Range<usize>) -> Row {
        let start = range.start;
        match tokens.keyword(start) {
            "select" => self.trace_select(tokens, range),
            "values" | "value" => self.trace_rows(tokens, start + 1..range.end),
            "table" => {
                let mut row = Row::default();
                if let Some(name) = tokens.object_name(start + 1) {
                    row.append(&self.read_named_table(&name).1);
                }
                row
            }
            _ if tokens.is_symbol(start, b'(') => self.trace_query(tokens, inside(tokens, start)),
            _ => Row::unknown(self.unknown_sources()),
        }
    }

    /// Returns the rows of VALUES. The servers name their columns differently.
    fn trace_rows(&mut self, tokens: &Tokens, range: Range<usize>) -> Row {
        let mut result: Option<Row> = None;
        for item in tokens.split_at_commas(range) {
            let open = tokens.skip_phrase(item.start, &["row"]);
            if !tokens.is_symbol(open, b'(') {
                continue;
            }

            let mut row = Row::default();
            for value in tokens.split_at_commas(inside(tokens, open)) {
                row.push(None, self.trace_value(tokens, value));
            }
            result.get_or_insert_with(|| row.clone()).merge(&row);
        }
        result.unwrap_or_default()
    }

    fn trace_select(&mut self, tokens: &Tokens, range: Range<usize>) -> Row {
        self.scope.enter();
        let input = self.add_tables_of_select(tokens, range.clone());

        let mut options = range.clone().skip_while(|at| starts_select_list(tokens.keyword(*at)));
        let list_start = options.next().unwrap_or(range.end);
        let list_end = find_list_end(tokens, list_start..range.end);

        let mut row = Row::default();
        for item in tokens.split_at_commas(list_start..list_end) {
            self.add_select_item(tokens, item, &input, &mut row);
        }
        self.scope.leave();
        row
    }

    /// Adds the tables of a SELECT to the scope, and returns the columns that `*` stands for.
    pub(super) fn add_tables_of_select(&mut self, tokens: &Tokens, select: Range<usize>) -> Row {
        let start = (tokens.find_keyword(select.clone(), &["from"]) + 1).min(select.end);
        let list = start..find_list_end(tokens, start..select.end);

        let mut input = Row::default();
        for table in self.add_tables(tokens, list.clone()) {
            input.append(&table.row);
        }
        // These joins list their common columns first.
        if list.into_iter().any(|at| matches!(tokens.keyword(at), "using" | "natural")) {
            input.forget_positions();
        }
        input
    }

    fn add_select_item(&mut self, tokens: &Tokens, item: Range<usize>, input: &Row, row: &mut Row) {
        let last = tokens.skip_qualifiers(item.start);
        if !tokens.is_symbol(last, b'*') {
            let (value, name) = read_item_name(tokens, item);
            return row.push(name, self.trace_value(tokens, value));
        }

        let qualifier = last.checked_sub(2).filter(|at| *at >= item.start);
        match qualifier.and_then(|at| tokens.identifier(at)) {
            None => row.append(input),
            Some(alias) => {
                let columns = self.scope.row_of(alias);
                row.append(&columns.unwrap_or_else(|| Row::unknown(self.unknown_sources())));
            }
        }
    }

    /// Adds a list of tables with their joins to the scope, and returns the tables.
    pub(super) fn add_tables(&mut self, tokens: &Tokens, list: Range<usize>) -> Vec<ListedTable> {
        let mut tables = Vec::new();
        let mut expects_table = true;

        for at in tokens.top_level(list) {
            let word = tokens.keyword(at);
            let is_join =
                matches!(word, "join" | "straight_join") && tokens.keyword(at - 1) != "for";
            if is_join || tokens.is_symbol(at, b',') {
                expects_table = true;
            } else if expects_table && word != "lateral" {
                expects_table = false;
                tables.extend(self.add_table_factor(tokens, at));
            }
        }
        tables
    }

    fn add_table_factor(&mut self, tokens: &Tokens, at: usize) -> Vec<ListedTable> {
        let mut own_name = String::new();
        let mut table = None;

        let (row, end) = if tokens.is_symbol(at, b'(') {
            // `((SELECT …) AS a JOIN b)` starts like a query, but has no alias itself.
            let has_alias = read_alias(tokens, tokens.skip_group(at)).is_some();
            if !has_alias || !starts_query(tokens, at) {
                let nested = self.descend(|tracer| tracer.add_tables(tokens, inside(tokens, at)));
                return nested.unwrap_or_default();
            }
            (self.trace_query(tokens, inside(tokens, at)), tokens.skip_group(at))
        } else if tokens.keyword(at) == "json_table" {
            let document = tokens.split_at_commas(inside(tokens, at + 1)).into_iter().next();
            let sources = self.trace_value(tokens, document.unwrap_or_default());
            (Row::unknown(sources), tokens.skip_group(at + 1))
        } else {
            let Some(name) = tokens.object_name(at) else { return Vec::new() };
            let (resolved, row) = self.read_named_table(&name);
            table = resolved;
            own_name = name.name;
            (row, skip_partitions(tokens, name.tokens.end))
        };

        let (alias, columns) = read_alias(tokens, end).unwrap_or((own_name, Vec::new()));
        let row = row.renamed(&columns);
        self.scope.add_table(&alias, row.clone());
        vec![ListedTable { alias, table, row }]
    }

    /// Returns the columns of a CTE, a table or a view, after the name of the table or the view.
    pub(super) fn read_named_table(&mut self, name: &ObjectName) -> (Option<TableName>, Row) {
        let cte = self.ctes.iter().rev().find(|(cte, _)| cte.eq_ignore_ascii_case(&name.name));
        let table = self.resolve_table(name);
        // Whether a CTE hides a table whose name has another case depends on the server.
        if name.schema.is_none()
            && let Some((cte, row)) = cte
        {
            let is_certain =
                *cte == name.name || self.catalog.table(&table.schema, &table.name).is_none();
            if is_certain || self.catalog.ignores_name_case {
                return (None, row.clone());
            }
        }

        if let Some(row) = self.views.get(&table) {
            return (Some(table), row.clone());
        }

        let mut row = self.table_row(&table, self.value_form());
        let described = self.catalog.table(&table.schema, &table.name);
        if let Some(definition) = described.and_then(|it| it.definition.as_deref()) {
            row.merge(&self.trace_view_definition(&table.schema, definition));
        }
        if let Some(call) = self.calls.last_mut() {
            call.reads.add(&row.all_sources());
        }
        (Some(table), row)
    }

    fn trace_view_definition(&mut self, database: &str, definition: &str) -> Row {
        let is_latin1 = false;
        let Ok(tokens) = tokenize(definition.as_bytes(), self.catalog.version, is_latin1) else {
            return Row::unknown(self.unknown_sources());
        };

        // The definition sees neither the tables nor the CTEs of the query that uses the view.
        let outer_scope = std::mem::take(&mut self.scope);
        let outer_ctes = std::mem::take(&mut self.ctes);
        let outer_database = std::mem::replace(&mut self.database, database.to_owned());
        let row = self.trace_query(&tokens, 0..tokens.len());
        self.database = outer_database;
        self.ctes = outer_ctes;
        self.scope = outer_scope;
        row
    }

    /// Records `INTO @a, b`.
    pub(super) fn trace_into_variables(&mut self, tokens: &Tokens, query: Range<usize>, row: &Row) {
        let first = tokens.find_keyword(query.clone(), &["into"]) + 1;
        if first >= query.end {
            return;
        }
        // A single variable can be a record.
        if !tokens.is_symbol(first + 1, b',') {
            return self.assign_variable(tokens, first, &row.all_sources());
        }

        for (position, at) in (first..query.end).step_by(2).enumerate() {
            self.assign_variable(tokens, at, &row.sources_at(position));
            if !tokens.is_symbol(at + 1, b',') {
                break;
            }
        }
    }
}

/// Returns the position after `PARTITION (…)` if that starts at `at`, and otherwise `at`.
pub(super) fn skip_partitions(tokens: &Tokens, at: usize) -> usize {
    if tokens.keyword(at) == "partition" { tokens.skip_group(at + 1) } else { at }
}

/// Reads `[AS] alias [(columns)]`.
pub(super) fn read_alias(tokens: &Tokens, at: usize) -> Option<(String, Vec<String>)> {
    let at = tokens.skip_phrase(at, &["as"]);
    if WORDS_AFTER_TABLE.contains(&tokens.keyword(at)) {
        return None;
    }

    let alias = tokens.exact_identifier(at)?;
    let has_columns = tokens.is_symbol(at + 1, b'(');
    Some((alias, if has_columns { name_list(tokens, at + 1) } else { Vec::new() }))
}
