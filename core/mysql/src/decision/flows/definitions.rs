//! Follows the DDL that creates, fills or renames tables and columns.

use std::ops::Range;

use writ_decision::flows::{Row, Sources, TableName, ValueForm};

use super::{FlowTracer, inside, name_list, starts_query};
use crate::statements::definition::{
    column_after, find_new_table_name, read_column_rename, skip_definition_options,
    skip_existence_test, starts_source_query,
};
use crate::syntax::lexer::{TokenKind, Tokens};
use crate::syntax::tokens::ObjectName;
use crate::syntax::words::is_never_a_name;

/// Returns the name at `at`, unless a word such as KEY or CONSTRAINT is there.
fn column_name_at(tokens: &Tokens, at: usize) -> Option<String> {
    if is_never_a_name(tokens.keyword(at)) {
        return None;
    }
    tokens.exact_identifier(at)
}

impl FlowTracer<'_> {
    pub(super) fn exists(&self, table: &TableName) -> bool {
        let is_in_catalog = self.catalog.table(&table.schema, &table.name).is_some();
        !self.dropped.contains(table)
            && self.trace.exists_after_changes(table).unwrap_or(is_in_catalog)
    }

    /// Records `DROP TABLE` in a routine, which frees the names for new tables.
    pub(super) fn trace_drop_tables(&mut self, tokens: &Tokens) {
        let kind_at = skip_definition_options(tokens);
        if !matches!(tokens.keyword(kind_at), "table" | "tables") {
            return;
        }

        for item in tokens.split_at_commas(skip_existence_test(tokens, kind_at + 1)..tokens.len()) {
            let Some(name) = tokens.object_name(item.start) else { continue };
            let table = match tokens.keyword(1) {
                "temporary" => self.temporary_table(&name),
                _ => self.resolve_table(&name),
            };
            if self.trace.is_conditional {
                self.trace.drop_table(&table);
            } else {
                self.dropped.insert(table);
            }
        }
    }

    /// Records CREATE TABLE or ALTER TABLE.
    pub(super) fn trace_definition(&mut self, tokens: &Tokens) {
        let kind_at = skip_definition_options(tokens);
        let name_at = skip_existence_test(tokens, kind_at + 1);
        let Some(name) = tokens.object_name(name_at) else { return };

        match (tokens.keyword(0), tokens.keyword(kind_at)) {
            ("create", "table") => self.trace_create_table(tokens, &name),
            (_, "table") => self.trace_alter_table(tokens, &name),
            (_, "view") if self.calls.is_empty() => {
                let mut query = name.tokens.end..tokens.len();
                let has_data_constant = query.any(|at| match tokens.kind(at) {
                    TokenKind::Number => tokens.span(at..at + 1).len() > 1,
                    kind => kind == TokenKind::String,
                });
                self.trace.define_view(has_data_constant);
            }
            // A routine can read its new view before the catalog has it.
            (_, "view") => {
                let has_columns = tokens.is_symbol(name.tokens.end, b'(');
                let columns =
                    if has_columns { name_list(tokens, name.tokens.end) } else { Vec::new() };
                let query_at = tokens.find_keyword(name.tokens.end..tokens.len(), &["as"]) + 1;
                let row = self.trace_query(tokens, query_at.min(tokens.len())..tokens.len());
                self.views.insert(self.permanent_table(&name), row.renamed(&columns));
            }
            _ => {}
        }
    }

    fn trace_create_table(&mut self, tokens: &Tokens, name: &ObjectName) {
        let has_option = |word| (1..name.tokens.start).any(|at| tokens.keyword(at) == word);
        let row = self.trace_table_body(tokens, name.tokens.end..tokens.len());

        // A temporary table that may not be created must not hide the table that later statements would then write.
        let permanent = self.permanent_table(name);
        let may_stay_visible = self.trace.is_conditional && self.exists(&permanent);
        let (table, exists) = if has_option("temporary") && !may_stay_visible {
            let exists = self.names.temporary_tables.contains(&self.full_name(name));
            (self.temporary_table(name), exists)
        } else {
            let exists = self.exists(&permanent);
            (permanent, exists)
        };

        if may_stay_visible {
            self.trace.drop_table(&table);
        }
        let is_replaced = self.dropped.remove(&table) || has_option("replace");
        self.trace.create_table(&table, &row, may_stay_visible || (exists && !is_replaced));

        let like_at = name.tokens.end + usize::from(tokens.is_symbol(name.tokens.end, b'('));
        if tokens.keyword(like_at) == "like"
            && let Some(model) = tokens.object_name(like_at + 1)
        {
            self.trace.copy_computed_columns(&table, &self.resolve_table(&model));
        }
        if tokens.is_symbol(name.tokens.end, b'(') && !starts_query(tokens, name.tokens.end) {
            for item in tokens.split_at_commas(inside(tokens, name.tokens.end)) {
                self.note_if_computed(tokens, item, &table);
            }
        }
    }

    /// Notes a column whose definition has an expression. On MariaDB, a default can name another column.
    fn note_if_computed(&mut self, tokens: &Tokens, definition: Range<usize>, table: &TableName) {
        let Some(name) = column_name_at(tokens, definition.start) else { return };
        let row = self.trace.table_row(table, ValueForm::Real);

        let expression =
            tokens.find_keyword(definition.clone(), &["as", "default"])..definition.end;
        let mut names = expression.filter_map(|at| tokens.identifier(at));
        if names.any(|it| row.sources_named(it).is_some()) {
            self.trace.note_computed_column(table, &name);
        }
    }

    /// Keeps the tags of a generated column, or of one with a computed default, whose definition changes.
    fn trace_redefinition(&mut self, table: &TableName, name: &str) {
        let column = self.catalog.table(&table.schema, &table.name).and_then(|it| it.column(name));
        if let Some(column) = column.filter(|it| !it.sources.is_empty()) {
            self.trace.drop_expression(table, &column.name);
        }
    }

    /// Returns the columns of a new table. One that LIKE copies gets the tags of its model, whose rows are likely to follow.
    fn trace_table_body(&mut self, tokens: &Tokens, body: Range<usize>) -> Row {
        let like_at = body.start + usize::from(tokens.is_symbol(body.start, b'('));
        if tokens.keyword(like_at) == "like"
            && let Some(model) = tokens.object_name(like_at + 1)
        {
            return self.table_row(&self.resolve_table(&model), ValueForm::Real);
        }

        let mut query_start =
            body.clone().find(|at| starts_source_query(tokens, *at)).unwrap_or(body.end);
        while query_start < body.end && tokens.is_symbol(query_start - 1, b'(') {
            query_start -= 1;
        }

        let mut row = Row::default();
        if query_start > body.start && tokens.is_symbol(body.start, b'(') {
            for item in tokens.split_at_commas(inside(tokens, body.start)) {
                if let Some(name) = column_name_at(tokens, item.start) {
                    row.push(Some(name), Sources::default());
                }
            }
        }

        // The query's columns are matched with the defined ones by name.
        if query_start < body.end {
            if !row.columns.is_empty() {
                row.forget_positions();
            }
            row.append(&self.trace_query(tokens, query_start..body.end));
        }
        row
    }

    fn trace_alter_table(&mut self, tokens: &Tokens, name: &ObjectName) {
        let table = self.resolve_table(name);

        // The server applies all actions to the table as it was.
        let mut renames = Vec::new();
        let mut new_name = None;
        for at in tokens.top_level(name.tokens.end..tokens.len()) {
            if matches!(tokens.keyword(at), "modify" | "change" | "alter")
                && let Some(column) = tokens.identifier(column_after(tokens, at))
            {
                self.trace_redefinition(&table, column);
            }

            if let Some(name_at) = find_new_table_name(tokens, at) {
                new_name = tokens.object_name(name_at);
            } else if let Some((old, new)) = read_column_rename(tokens, at) {
                // A column's name has no case.
                if old.to_lowercase() != new.to_lowercase() {
                    renames.push((old.to_owned(), new));
                }
            } else if tokens.keyword(at) == "drop"
                && let Some(column) = column_name_at(tokens, column_after(tokens, at))
            {
                self.trace.drop_column(&table, &column);
            } else if tokens.keyword(at) == "add" {
                self.trace_added_columns(tokens, column_after(tokens, at), &table);
            }
        }

        self.trace.rename_columns(&table, &renames);
        if let Some(new_name) = new_name {
            self.rename_table(&table, &new_name);
        }
    }

    /// Records the column whose definition starts at `at`, or a list of such definitions in parentheses.
    fn trace_added_columns(&mut self, tokens: &Tokens, at: usize, table: &TableName) {
        let is_list = tokens.is_symbol(at, b'(');
        let mut definitions =
            tokens.split_at_commas(if is_list { inside(tokens, at) } else { at..tokens.len() });
        if !is_list {
            definitions.truncate(1);
        }

        for definition in definitions {
            let Some(column) = column_name_at(tokens, definition.start) else { continue };
            self.trace.add_column(table, &column);
            if tokens.find_keyword(definition.clone(), &["first", "after"]) < definition.end {
                self.trace.forget_column_order(table);
            }
            self.note_if_computed(tokens, definition, table);
        }
    }

    /// Records `RENAME TABLE old TO new, …`, whose items take effect in order.
    pub(super) fn trace_rename_tables(&mut self, tokens: &Tokens) {
        for item in tokens.split_at_commas(skip_existence_test(tokens, 2)..tokens.len()) {
            let Some(old) = tokens.object_name(item.start) else { continue };
            let Some(new) = tokens.object_name(old.tokens.end + 1) else { continue };
            self.rename_table(&self.resolve_table(&old), &new);
        }
    }

    fn rename_table(&mut self, old: &TableName, new: &ObjectName) {
        let new =
            if old.is_temporary() { self.temporary_table(new) } else { self.permanent_table(new) };
        if new != *old {
            let is_taken = self.exists(&new);
            self.dropped.remove(&new);
            self.trace.rename_table(old, &new, is_taken);
        }
    }
}
