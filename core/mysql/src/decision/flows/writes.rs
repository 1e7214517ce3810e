//! Records what INSERT, REPLACE, UPDATE and SET store.

use std::collections::BTreeSet;
use std::ops::Range;

use writ_decision::flows::{Row, TableName};

use super::queries::{ListedTable, read_alias, skip_partitions};
use super::{FlowTracer, inside, name_list, starts_query};
use crate::syntax::lexer::{TokenKind, Tokens};

const INSERT_MODIFIERS: [&str; 5] = ["low_priority", "delayed", "high_priority", "ignore", "into"];
const UPSERT_WORDS: [&str; 4] = ["on", "duplicate", "key", "update"];

impl FlowTracer<'_> {
    pub(super) fn trace_insert(&mut self, tokens: &Tokens, range: Range<usize>) {
        let name_at = tokens.skip_keywords(range.start + 1, &INSERT_MODIFIERS);
        let Some(name) = tokens.object_name(name_at) else { return };
        let table = self.resolve_table(&name);

        let end = tokens.find_keyword(range.clone(), &["returning"]);
        let upsert_at =
            tokens.top_level(range.start..end).find(|at| tokens.has_keywords(*at, &UPSERT_WORDS));
        let mut source = skip_partitions(tokens, name.tokens.end)..upsert_at.unwrap_or(end);

        let written = self.read_named_table(&name).1;
        self.note_target(&table, written);

        let mut targets = self.table_row(&table, self.value_form());
        if tokens.is_symbol(source.start, b'(') && !starts_query(tokens, source.start) {
            let listed = name_list(tokens, source.start);
            if !listed.is_empty() {
                targets = Row::from_names(listed);
            }
            source.start = tokens.skip_group(source.start);
        }

        // The values can name the columns of the new row, and so can an upsert those of the old one.
        self.scope.enter();
        let mut inserted = self.insert_source(tokens, source.clone(), &table, &targets);
        let is_listed = matches!(tokens.keyword(source.start), "values" | "value" | "set");
        if is_listed && !inserted.all_sources().is_empty() {
            let mut new_row = self.table_row(&table, self.value_form());
            new_row.merge(&Row::unknown(inserted.all_sources()));

            self.scope.enter();
            self.scope.add_table(&name.name, new_row);
            inserted = self.insert_source(tokens, source.clone(), &table, &targets);
            self.scope.leave();
        }

        if let Some(upsert_at) = upsert_at {
            let row = self.read_named_table(&name).1;
            self.scope.add_table(&name.name, row.clone());
            self.add_upsert_names(tokens, source, inserted);

            let target = ListedTable { alias: name.name, table: Some(table), row };
            self.trace_assignments(tokens, upsert_at + UPSERT_WORDS.len()..end, &[target]);
        }
        self.scope.leave();
    }

    /// Notes a table that the statement writes, and its columns.
    fn note_target(&mut self, table: &TableName, row: Row) {
        let described = self.catalog.table(&table.schema, &table.name);
        if let Some(definition) = described.and_then(|it| it.definition.as_deref()) {
            self.trace.note_written_columns(table, row);

            // The facts have only the tables that the statement itself writes.
            if !self.calls.is_empty() {
                let bases = self.tables_behind_view(definition);
                self.trace.note_tables_behind_view(table, bases);
            }
        }
    }

    /// Returns the tables that a view's definition names, also through other views. The server qualifies each name.
    fn tables_behind_view(&self, definition: &str) -> Vec<u32> {
        let mut seen = BTreeSet::new();
        let mut pending = vec![definition];

        while let Some(sql) = pending.pop() {
            let Some(tokens) = self.tokenize_stored_sql(sql) else { continue };
            for name in (0..tokens.len()).filter_map(|at| tokens.object_name(at)) {
                if let Some(table) = name.schema.and_then(|it| self.catalog.table(&it, &name.name))
                    && seen.insert(table.oid)
                {
                    pending.extend(table.definition.as_deref());
                }
            }
        }
        seen.into_iter().collect()
    }

    /// Stores the values of VALUES, SET or a query, and returns the inserted row.
    fn insert_source(
        &mut self,
        tokens: &Tokens,
        source: Range<usize>,
        table: &TableName,
        targets: &Row,
    ) -> Row {
        if tokens.keyword(source.start) != "set" {
            let values = self.trace_query(tokens, without_row_alias(tokens, source));
            return self.trace.insert(table, targets, &values);
        }

        let mut row = Row::default();
        let list = without_row_alias(tokens, source.start..source.end);
        for item in tokens.split_at_commas(list.start + 1..list.end) {
            let column = tokens.skip_qualifiers(item.start);
            row.push(
                tokens.exact_identifier(column),
                self.trace_value(tokens, column + 2..item.end),
            );
        }
        self.trace.store_row(table, &row);
        row
    }

    /// Adds what the assignments of an upsert can name: the inserted row, its alias, and the tables of a plain SELECT.
    fn add_upsert_names(&mut self, tokens: &Tokens, source: Range<usize>, inserted: Row) {
        let alias_at = without_row_alias(tokens, source.clone()).end;
        if alias_at < source.end
            && let Some((alias, columns)) = read_alias(tokens, alias_at)
        {
            match columns.is_empty() {
                true => self.scope.add_record(&alias, inserted.clone()),
                false => self.scope.add_table(&alias, inserted.clone().renamed(&columns)),
            }
        }

        let mut query = self.add_ctes(tokens, source.clone())..source.end;
        while tokens.is_symbol(query.start, b'(') && !query.is_empty() {
            let content = inside(tokens, query.start);
            query = self.add_ctes(tokens, content.clone())..content.end;
        }
        if tokens.keyword(query.start) == "select" {
            self.add_tables_of_select(tokens, query);
        }
        self.inserted = Some(inserted);
    }

    pub(super) fn trace_update(&mut self, tokens: &Tokens, range: Range<usize>) {
        let tables_start = tokens.skip_keywords(range.start + 1, &["low_priority", "ignore"]);
        let set_at = tokens.find_keyword(range.clone(), &["set"]);
        let end = tokens.find_keyword(set_at..range.end, &["where", "order", "limit"]);

        self.scope.enter();
        let tables = self.add_tables(tokens, tables_start..set_at);
        self.trace_assignments(tokens, set_at + 1..end, &tables);
        self.scope.leave();
    }

    /// Records a list of `column = value`. An assignment sees the values of the earlier ones, which need a decision
    /// themselves.
    fn trace_assignments(&mut self, tokens: &Tokens, list: Range<usize>, tables: &[ListedTable]) {
        for item in tokens.split_at_commas(list) {
            let column_at = tokens.skip_qualifiers(item.start);
            let Some(column) = tokens.exact_identifier(column_at) else { continue };
            let qualifier =
                if column_at > item.start { tokens.identifier(column_at - 2) } else { None };
            let sources = self.trace_value(tokens, column_at + 2..item.end);

            for ListedTable { alias, table, row } in tables {
                let is_target = match qualifier {
                    Some(qualifier) => alias.to_lowercase() == qualifier.to_lowercase(),
                    None => {
                        tables.len() == 1
                            || row.sources_named(&column).is_some()
                            || row.rest.is_some()
                    }
                };
                if is_target && let Some(table) = table {
                    self.note_target(table, row.clone());
                    self.trace.store(table, Some(&column), &sources);
                    self.scope.add_table(alias, self.table_row(table, self.value_form()));
                }
            }
        }
    }

    /// Records the variables in the list of `SET`.
    pub(super) fn trace_set(&mut self, tokens: &Tokens, list: Range<usize>) {
        for item in tokens.split_at_commas(list) {
            let sources =
                self.trace_value(tokens, tokens.skip_qualifiers(item.start) + 1..item.end);
            let is_local = self.local_variable(tokens, item.start).is_some();
            if is_local || tokens.kind(item.start) == TokenKind::UserVariable {
                self.assign_variable(tokens, item.start, &sources);
            } else {
                self.assign_system_variable(&sources);
            }
        }
    }
}

/// Returns the tokens of an INSERT's source without the `AS alias` that can follow VALUES or SET.
fn without_row_alias(tokens: &Tokens, source: Range<usize>) -> Range<usize> {
    match tokens.keyword(source.start) {
        "values" | "value" | "set" => source.start..tokens.find_keyword(source, &["as"]),
        _ => source,
    }
}
